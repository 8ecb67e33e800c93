package target

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/crypto/secret"
)

// redisSession is one connection, for one call of a target.
type redisSession struct {
	conn redis.Conn
	addr address
	stop func() bool
	step
}

// redisTimeout bounds each answer of the server, and each write to it.
const redisTimeout = 10 * time.Second

// redisConnect connects and logs in. When ctx ends, the connection closes and a waiting command fails.
func redisConnect(ctx context.Context, s step, a address, l login) (*redisSession, error) {
	var conn net.Conn
	var err error
	if a.tls != nil {
		conn, err = (&tls.Dialer{Config: a.tls}).DialContext(ctx, "tcp", a.String())
	} else {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", a.String())
	}
	if err != nil {
		return nil, s.network(ctx, a, err)
	}
	r := &redisSession{redis.NewConn(conn, redisTimeout, redisTimeout), a, context.AfterFunc(ctx, func() { _ = conn.Close() }), s}
	if _, err := r.do(ctx, l.username, "AUTH", l.username, string(l.password.Reveal())); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *redisSession) close() {
	r.stop()
	_ = r.conn.Close() // the server has answered everything
}

// do runs one command. An error names about, which is what the command reads or changes.
func (r *redisSession) do(ctx context.Context, about, command string, args ...any) (any, error) {
	answer, err := r.conn.Do(command, args...)
	return answer, redisError(ctx, r.step, r.addr, err, about)
}

// redisUser is an account as the server describes it.
type redisUser struct {
	passwords []string // SHA-256 in hexadecimal
}

// user reads an account. It returns nil if there is none.
func (r *redisSession) user(ctx context.Context, name string) (*redisUser, error) {
	answer, err := r.do(ctx, name, "ACL", "GETUSER", name)
	if err != nil || answer == nil {
		return nil, err
	}
	list, _ := answer.([]any) // names and values in turn
	for i := 0; i+1 < len(list); i += 2 {
		if key, _ := redis.String(list[i], nil); key == "passwords" {
			if hashes, err := redis.Strings(list[i+1], nil); err == nil {
				return &redisUser{hashes}, nil
			}
		}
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
	case "WRONGPASS", "NOAUTH":
		return s.passing(ErrRefused, "%s refuses the login (%s)", a, word)
	case "NOPERM":
		return s.permanent("the login may not do this to %s (NOPERM): an administrator needs +acl|getuser +acl|setuser +acl|deluser +acl|save +client|list +client|kill +client|setname", about)
	case "READONLY", "MASTERDOWN":
		return s.passing(nil, "%s is a replica (%s): set option host to the primary", a, word)
	case "LOADING", "BUSY", "TRYAGAIN", "OOM", "MISCONF", "CLUSTERDOWN":
		return s.passing(nil, "%s cannot do this now (%s)", a, word)
	case "DENIED":
		return s.permanent("%s is in protected mode (DENIED)", a)
	}
	switch {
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
