package redis

import (
	"bufio"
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

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// connection is a Redis connection that lasts for one rotation step or lease operation.
type connection struct {
	conn    net.Conn
	in      *bufio.Reader
	addr    target.Address
	remote  string // server address as IP:PORT
	stop    func() bool
	reserve func(size int) error   // see target.Reserve
	match   func(line string) bool // set only while the clients method runs; see replyReader.match
	target.Step
}

// ioTimeout is the timeout for one command and its reply.
const ioTimeout = 10 * time.Second

// dialAndLogin connects and logs in. When ctx ends, the connection closes and a waiting command
// fails.
func dialAndLogin(ctx context.Context, s target.Step, a target.Address, l target.Login) (*connection, error) {
	r, err := dial(ctx, s, a)
	if err != nil {
		return nil, err
	}
	if err := r.auth(ctx, l); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func dial(ctx context.Context, s target.Step, a target.Address) (*connection, error) {
	conn, err := a.Dial(ctx)
	if err == nil && a.TLS != nil {
		secure := tls.Client(conn, a.TLS)
		if err = secure.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
		}
		conn = secure
	}
	if err != nil {
		return nil, loginError(ctx, s, a, err, "")
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	return &connection{
		conn: conn, in: bufio.NewReader(conn), addr: a, remote: conn.RemoteAddr().String(), stop: stop, Step: s,
		reserve: func(size int) error { return target.Reserve(ctx, size) },
	}, nil
}

func (r *connection) auth(ctx context.Context, l target.Login) error {
	_, err := r.exchange("AUTH", l.Username, string(l.Password.Reveal()))
	return loginError(ctx, r.Step, r.addr, err, l.Username)
}

// loginError is like describeError, but for errors that occur before the login has succeeded. The
// returned error suggests likely causes, because Redis sends no error message when it rejects a TLS
// connection.
func loginError(ctx context.Context, s target.Step, a target.Address, err error, user string) error {
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case ctx.Err() != nil:
	case op != nil && op.Op == "remote error":
		return s.Transient(nil,
			"%s ends the TLS handshake: a node has no client certificate, so the server needs tls-auth-clients optional or no", a)
	case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return s.Transient(nil,
			"%s closes the connection before the login: check its maxclients and tls-auth-clients, and at option tls",
			a)
	}
	return describeError(ctx, s, a, err, user)
}

func (r *connection) close() {
	r.stop()
	_ = r.conn.Close() // no request is pending, so a close error is harmless
}

// do runs one command. The `about` argument describes what the command reads or changes, for error
// messages.
func (r *connection) do(ctx context.Context, about, command string, args ...any) (any, error) {
	response, err := r.exchange(command, args...)
	if e, ok := errors.AsType[redis.Error](err); ok && strings.HasPrefix(e.Error(), "NOPERM ") {
		if command != "INFO" { // name the missing permission as COMMAND|SUBCOMMAND; INFO has no subcommand
			command += fmt.Sprint("|", args[0])
		}
		return nil, r.Permanent("permission denied: the administrator cannot access %s at %s (NOPERM): it needs +%s",
			about, r.addr, strings.ToLower(command))
	}
	return response, describeError(ctx, r.Step, r.addr, err, about)
}

// aclUser is an account as the server describes it.
type aclUser struct {
	passwords []string // sorted SHA-256 hashes of the passwords, in hexadecimal
	flags     []string
	rights    string
}

func (u *aclUser) sameAs(other *aclUser) bool {
	return slices.Equal(u.passwords, other.passwords) && u.rights == other.rights
}

// replyFields parses a Redis reply of alternating names and values. Each value is converted with
// replyText.
func replyFields(response any) map[string]string {
	list, _ := response.([]any)
	all := map[string]string{}
	for i := 0; i+1 < len(list); i += 2 {
		all[replyText(list[i])] = replyText(list[i+1])
	}
	return all
}

// replyText returns the strings in a reply and in its nested lists, joined with spaces.
func replyText(response any) string {
	list, nested := response.([]any)
	if !nested {
		text, _ := redis.String(response, nil)
		return text
	}
	texts := make([]string, len(list))
	for i, item := range list {
		texts[i] = replyText(item)
	}
	return strings.Join(texts, " ")
}

// user reads an account. It returns nil if there is none.
func (r *connection) user(ctx context.Context, name string) (*aclUser, error) {
	response, err := r.do(ctx, name, "ACL", "GETUSER", name)
	if err != nil || response == nil {
		return nil, err
	}
	f := replyFields(response)
	if hashes, ok := f["passwords"]; ok {
		// Sort the permissions so that they can be compared. Servers list them in different orders.
		rights := slices.Sorted(strings.FieldsSeq(
			f["commands"] + " " + f["keys"] + " " + f["channels"] + " " + f["selectors"] + " " +
				strings.TrimPrefix(f["databases"], "alldbs"))) // only Valkey 9.1 and later report databases
		return &aclUser{
			slices.Sorted(strings.FieldsSeq(hashes)), strings.Fields(f["flags"]), strings.Join(rights, " "),
		}, nil
	}
	return nil, r.Permanent("%s describes its accounts in an unknown format: it needs Redis 6 or later", r.addr)
}

func (u *aclUser) admits(l target.Login) bool {
	return l.IsSet() && slices.Contains(u.passwords, hashPassword(l.Password))
}

// hashPassword returns the form in which Redis stores a password. Redis accepts this form in place
// of the password.
func hashPassword(password secret.Bytes) string {
	sum := sha256.Sum256(password.Reveal())
	return hex.EncodeToString(sum[:])
}

// clients returns up to maxMatches lines of CLIENT LIST that have the attribute, such as "name=x",
// and for which `also` is true. The whole list can be too long to hold in memory.
func (r *connection) clients(ctx context.Context, attribute string, also func(line string) bool) ([]string, error) {
	r.match = func(line string) bool { return also(line) && slices.Contains(strings.Fields(line), attribute) }
	defer func() { r.match = nil }()
	return redis.Strings(r.do(ctx, "connections", "CLIENT", "LIST"))
}

// kill kills the connections with this name, and waits until they are gone.
func (r *connection) kill(ctx context.Context, name string) error {
	for {
		lines, err := r.clients(ctx, "name="+name, func(line string) bool { return strings.HasPrefix(line, "id=") })
		if err != nil || len(lines) == 0 {
			return err
		}
		for _, line := range lines {
			id, _, _ := strings.Cut(strings.TrimPrefix(line, "id="), " ")
			if _, err := r.do(ctx, "connections", "CLIENT", "KILL", "ID", id); err != nil {
				return err
			}
		}
		if err := target.Pause(ctx); err != nil {
			return r.NetworkError(ctx, r.addr, err)
		}
	}
}

// Values of the "save" option, which selects how a changed account is persisted across server
// restarts.
const (
	saveACLFile = "aclfile" // ACL SAVE
	saveConfig  = "config"  // CONFIG REWRITE, for accounts in redis.conf
	// Hizo does not save the accounts; that is left to the operator of the Redis server
	saveNone = "none"
)

func readSaveMode(o *target.Options) string {
	return o.Choice("save", saveACLFile, saveConfig, saveNone)
}

func (r *connection) save(ctx context.Context, how string) error {
	var err error
	switch how {
	case saveACLFile:
		_, err = r.do(ctx, "the accounts", "ACL", "SAVE")
	case saveConfig:
		_, err = r.do(ctx, "the configuration", "CONFIG", "REWRITE")
	}
	return err
}

// describeError converts err to a target error. It keeps only the first word of the server's
// message, which is the Redis error code. The `about` argument describes what the failed command
// reads or changes.
func describeError(ctx context.Context, s target.Step, a target.Address, err error, about string) error {
	if err == nil {
		return nil
	}
	var response redis.Error
	if !errors.As(err, &response) {
		return s.NetworkError(ctx, a, err)
	}
	text := response.Error()
	word, _, _ := strings.Cut(text, " ")
	switch word {
	case "WRONGPASS":
		return s.Transient(target.ErrRejected, "%s rejects the login of %s (WRONGPASS)", a, about)
	case "NOAUTH":
		return s.Transient(target.ErrRejected, "%s wants a login (NOAUTH)", a)
	case "LOADING", "BUSY", "TRYAGAIN", "OOM", "MISCONF", "CLUSTERDOWN", "MASTERDOWN":
		return s.Transient(nil, "%s cannot do this now (%s)", a, word)
	case "DENIED":
		return s.Permanent("%s lets no other host in (DENIED): check its protected-mode", a)
	}
	switch {
	case strings.HasPrefix(text, "ERR max number of clients"):
		return s.Transient(nil, "%s has no connection left: check its maxclients", a)
	case strings.HasPrefix(text, "ERR No such master"):
		return s.Permanent("the sentinel %s does not know %s: check option master", a, about)
	case strings.Contains(text, "trying to save the ACLs"), strings.HasPrefix(text, "ERR Rewriting config file"):
		return s.Permanent("%s can't write its users to disk: its log says why", a)
	case strings.Contains(text, "not configured to use an ACL file"):
		return s.Permanent("%s has no aclfile, so a restart would bring the old password back: give it one, or set option save to config or none", a)
	case strings.Contains(text, "without a config file"):
		return s.Permanent("%s runs without a configuration file: set option save to aclfile or none", a)
	case strings.Contains(text, "unknown command"), strings.Contains(text, "unknown subcommand"), strings.Contains(text,
		"Unknown subcommand"):
		return s.Permanent("%s does not know a command: it needs Redis 6 or later", a)
	case strings.HasPrefix(text, "ERR Error in ACL SETUSER modifier"):
		return s.Permanent("%s does not accept the rules for %s", a, about)
	}
	return s.Transient(nil, "%s responded with an error about %s", a, about)
}
