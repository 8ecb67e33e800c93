package target

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/crypto/secret"
)

// redisSession is one connection, for one call of a target.
type redisSession struct {
	conn   redis.Conn
	addr   address
	remote string // IP:PORT
	stop   func() bool
	step
}

// redisTimeout bounds each answer of the server, and each write to it.
const redisTimeout = 10 * time.Second

// redisConnect connects and logs in. When ctx ends, the connection closes and a waiting command fails.
func redisConnect(ctx context.Context, s step, a address, l login) (*redisSession, error) {
	r, err := redisDial(ctx, s, a)
	if err != nil {
		return nil, err
	}
	if err := r.auth(ctx, l); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func redisDial(ctx context.Context, s step, a address) (*redisSession, error) {
	var conn net.Conn
	var err error
	if a.tls != nil {
		conn, err = (&tls.Dialer{Config: a.tls}).DialContext(ctx, "tcp", a.String())
	} else {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", a.String())
	}
	if err != nil {
		return nil, redisLoginError(ctx, s, a, err, "")
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	return &redisSession{redis.NewConn(conn, redisTimeout, redisTimeout), a, conn.RemoteAddr().String(), stop, s}, nil
}

func (r *redisSession) auth(ctx context.Context, l login) error {
	_, err := r.conn.Do("AUTH", l.username, string(l.password.Reveal()))
	return redisLoginError(ctx, r.step, r.addr, err, l.username)
}

// redisLoginError is redisError until the login has succeeded. Over TLS, a server can't say why it turns a client away.
func redisLoginError(ctx context.Context, s step, a address, err error, user string) error {
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case ctx.Err() != nil:
	case op != nil && op.Op == "remote error":
		return s.passing(nil, "%s ends the TLS handshake: a node has no client certificate, so the server needs tls-auth-clients optional or no", a)
	case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return s.passing(nil, "%s closes the connection before the login: look at its maxclients and tls-auth-clients, and at option tls", a)
	}
	return redisError(ctx, s, a, err, user)
}

func (r *redisSession) close() {
	r.stop()
	_ = r.conn.Close() // the server has answered everything
}

// do runs one command. An error names about, which is what the command reads or changes.
func (r *redisSession) do(ctx context.Context, about, command string, args ...any) (any, error) {
	answer, err := r.conn.Do(command, args...)
	if e, ok := errors.AsType[redis.Error](err); ok && strings.HasPrefix(e.Error(), "NOPERM ") {
		if command != "INFO" { // all others have subcommands
			command += fmt.Sprint("|", args[0])
		}
		return nil, r.permanent("the administrator may not do this to %s at %s (NOPERM): it needs +%s", about, r.addr, strings.ToLower(command))
	}
	return answer, redisError(ctx, r.step, r.addr, err, about)
}

// redisUser is an account as the server describes it.
type redisUser struct {
	passwords []string // SHA-256 in hexadecimal, sorted
	flags     []string
	rights    string
}

func (u *redisUser) sameAs(other *redisUser) bool {
	return slices.Equal(u.passwords, other.passwords) && u.rights == other.rights
}

// redisFields reads an answer that has names and values in turn. A list of texts is joined with blanks. Other values are empty.
func redisFields(answer any) map[string]string {
	list, _ := answer.([]any)
	all := map[string]string{}
	for i := 0; i+1 < len(list); i += 2 {
		name, _ := redis.String(list[i], nil)
		if texts, err := redis.Strings(list[i+1], nil); err == nil {
			all[name] = strings.Join(texts, " ")
		} else {
			all[name], _ = redis.String(list[i+1], nil)
		}
	}
	return all
}

// user reads an account. It returns nil if there is none.
func (r *redisSession) user(ctx context.Context, name string) (*redisUser, error) {
	answer, err := r.do(ctx, name, "ACL", "GETUSER", name)
	if err != nil || answer == nil {
		return nil, err
	}
	f := redisFields(answer)
	if hashes, ok := f["passwords"]; ok {
		rights := slices.Sorted(strings.FieldsSeq(f["commands"] + " " + f["keys"] + " " + f["channels"])) // each server has its own order
		return &redisUser{slices.Sorted(strings.FieldsSeq(hashes)), strings.Fields(f["flags"]), strings.Join(rights, " ")}, nil
	}
	return nil, r.permanent("%s describes its accounts in a way that this program does not know: it needs Redis 6 or later", r.addr)
}

func (u *redisUser) admits(l login) bool {
	return l.given() && slices.Contains(u.passwords, redisHash(l.password))
}

// redisHash returns the form in which Redis stores a password. Redis accepts this form in place of the password.
func redisHash(password secret.Bytes) string {
	sum := sha256.Sum256(password.Reveal())
	return hex.EncodeToString(sum[:])
}

// kill ends the connections with this name, and waits until they are gone.
func (r *redisSession) kill(ctx context.Context, name string) error {
	for {
		answer, err := r.do(ctx, "connections", "CLIENT", "LIST")
		if err != nil {
			return err
		}
		list, _ := redis.String(answer, nil)
		left := 0
		for line := range strings.Lines(list) {
			attributes := strings.Fields(line)
			if !slices.Contains(attributes, "name="+name) {
				continue
			}
			id, ok := strings.CutPrefix(attributes[0], "id=")
			if !ok {
				continue
			}
			left++
			if _, err := r.do(ctx, "connections", "CLIENT", "KILL", "ID", id); err != nil {
				return err
			}
		}
		if left == 0 {
			return nil
		}
		if err := pause(ctx); err != nil {
			return r.network(ctx, r.addr, err)
		}
	}
}

// Values of option save: how a changed account survives a restart of the server.
const (
	saveACLFile = "aclfile" // ACL SAVE
	saveConfig  = "config"  // CONFIG REWRITE, for accounts in redis.conf
	saveNone    = "none"    // people have to save the accounts themselves
)

func (o *options) saving() string { return o.choice("save", saveACLFile, saveConfig, saveNone) }

func (r *redisSession) save(ctx context.Context, how string) error {
	var err error
	switch how {
	case saveACLFile:
		_, err = r.do(ctx, "the accounts", "ACL", "SAVE")
	case saveConfig:
		_, err = r.do(ctx, "the configuration", "CONFIG", "REWRITE")
	}
	return err
}

// redisError describes an error without repeating the server's text, except its first word, by which Redis tells errors apart.
// about is what the command reads or changes.
func redisError(ctx context.Context, s step, a address, err error, about string) error {
	if err == nil {
		return nil
	}
	var answer redis.Error
	if !errors.As(err, &answer) {
		return s.network(ctx, a, err)
	}
	text := answer.Error()
	word, _, _ := strings.Cut(text, " ")
	switch word {
	case "WRONGPASS":
		return s.passing(ErrRefused, "%s refuses the login of %s (WRONGPASS)", a, about)
	case "NOAUTH":
		return s.passing(ErrRefused, "%s wants a login (NOAUTH)", a)
	case "LOADING", "BUSY", "TRYAGAIN", "OOM", "MISCONF", "CLUSTERDOWN", "MASTERDOWN":
		return s.passing(nil, "%s cannot do this now (%s)", a, word)
	case "DENIED":
		return s.permanent("%s lets no other host in (DENIED): look at its protected-mode", a)
	}
	switch {
	case strings.HasPrefix(text, "ERR max number of clients"):
		return s.passing(nil, "%s has no connection left: look at its maxclients", a)
	case strings.HasPrefix(text, "ERR No such master"):
		return s.permanent("the sentinel %s does not know %s: look at option master", a, about)
	case strings.Contains(text, "trying to save the ACLs"), strings.HasPrefix(text, "ERR Rewriting config file"):
		return s.permanent("%s can't write its users to disk: its log says why", a)
	case strings.Contains(text, "not configured to use an ACL file"):
		return s.permanent("%s has no aclfile, so a restart would bring the old password back: give it one, or set option save to config or none", a)
	case strings.Contains(text, "without a config file"):
		return s.permanent("%s runs without a configuration file: set option save to aclfile or none", a)
	case strings.Contains(text, "unknown command"), strings.Contains(text, "unknown subcommand"), strings.Contains(text, "Unknown subcommand"):
		return s.permanent("%s does not know a command: it needs Redis 6 or later", a)
	case strings.HasPrefix(text, "ERR Error in ACL SETUSER modifier"):
		return s.permanent("%s does not accept the rules for %s", a, about)
	}
	return s.passing(nil, "%s answers with an error about %s", a, about)
}
