package postgres

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

// maxMessageBytes limits the size of a message from the server. The driver allocates the announced
// size before the message arrives.
const maxMessageBytes = 128 << 10

// server is a PostgreSQL server, and the database to connect to.
type server struct {
	target.Address
	database string
	required bool // the server is listed in the "verify_at" option
}

// session is a database connection that lasts for one rotation step or lease operation.
type session struct {
	conn     *pgconn.PgConn
	server   server
	user     string
	identity // filled in by the prepare method
	// onNotice, if set, receives the server's warnings, which are untrusted text.
	onNotice func(*pgconn.Notice)
	target.Step
}

// Sentinel errors that classify failed logins.
var (
	errDown          = target.ErrDown
	errAuthenticated = errors.New("the server has accepted the password, and rejected the session for another reason")
	errPooler        = errors.New("a pooler rejects the login")
)

// openSession connects and logs in. The `name` argument becomes the session's application_name in
// pg_stat_activity.
func openSession(ctx context.Context, s target.Step, server server, l target.Login, name string) (*session, error) {
	c, err := pgconn.ParseConfig("host=localhost user=none dbname=none sslmode=disable")
	if err != nil {
		return nil, s.Transient(nil,
			"the environment of this node changes how PostgreSQL is reached; unset the variables PG*")
	}
	c.Host, c.Port, c.Database, c.TLSConfig = server.Host, uint16(server.Port), server.database, server.TLS
	c.User, c.Password = l.Username, string(l.Password.Reveal())
	c.Fallbacks, c.ConnectTimeout, c.LookupFunc = nil, 0, server.lookup
	c.RuntimeParams = map[string]string{"application_name": name, "client_encoding": "UTF8"}
	c.MaxProtocolMessageBodyLen = maxMessageBytes
	// After an error, the driver would connect again in the background to cancel the statement. A
	// server could make that last 15 s, and keep the session in memory after the call has returned.
	// The server's own timeouts (see beginWrite) end the statement instead.
	var loginOver atomic.Bool
	defer loginOver.Store(true)
	c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		// If ctx is done, a dial error for the next address would make a slow server look down.
		if loginOver.Load() || ctx.Err() != nil {
			return nil, net.ErrClosed
		}
		return server.DialDatabase(ctx, network, address)
	}
	// never send the password itself, and reject a server that skips authentication
	c.RequireAuth = "scram-sha-256"
	p := &session{server: server, user: l.Username, Step: s}
	c.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if p.onNotice != nil {
			p.onNotice(n)
		}
	}
	var exchange exchangeTracker
	c.BuildFrontend = exchange.begin
	if p.conn, err = pgconn.ConnectConfig(ctx, c); err != nil {
		return nil, loginError(ctx, s, server, err, l.Username, exchange.authenticated())
	}
	return p, nil
}

// lookup returns the hosts that the driver tries in order, for example after a server has reported
// that it is starting up. If the name has several addresses, the name itself comes first:
// outbound.Dial skips an address that does not respond, whereas the driver would wait for it.
func (s server) lookup(ctx context.Context, host string) ([]string, error) {
	if s.Route() != outbound.Direct || !outbound.AllowlistOf(ctx).Unrestricted {
		return outbound.KeepName(ctx, host) // the proxy or the allowlist needs the name
	}
	all, _ := outbound.LookupHost(ctx, host) // after an error, dialing the name reports it
	if len(all) != 1 {
		all = append([]string{host}, all...)
	}
	return all, nil
}

// openPrepared calls openSession, and then session.prepare. Use it for a session that will run
// statements.
func openPrepared(ctx context.Context, s target.Step, server server, l target.Login, name string) (*session, error) {
	p, err := openSession(ctx, s, server, l, name)
	if err != nil {
		return nil, err
	}
	if err := p.prepare(ctx); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

// exchangeTracker tracks the progress of authentication, which the driver's errors do not reveal.
type exchangeTracker struct {
	to        io.Writer
	front     *pgproto3.Frontend
	responded bool // the client has responded to the SCRAM challenge
}

func (e *exchangeTracker) begin(r io.Reader, w io.Writer) *pgproto3.Frontend {
	*e = exchangeTracker{to: w, front: pgproto3.NewFrontend(r, e)}
	return e.front
}

func (e *exchangeTracker) Write(b []byte) (int, error) {
	if !e.responded && e.front.GetAuthType() == pgproto3.AuthTypeSASLContinue {
		e.responded = true
	}
	return e.to.Write(b)
}

func (e *exchangeTracker) authenticated() bool {
	return e.responded && e.front.GetAuthType() == pgproto3.AuthTypeOk
}

// loginError describes a failed login, and names the server setting that caused the failure. The
// `proven` argument is true if the server had already accepted the password.
func loginError(ctx context.Context, s target.Step, at server, err error, role string, proven bool) error {
	// In the stage and verify steps, treat a server misconfiguration as a permanent error, which
	// aborts the rotation attempt. The other steps retry until the configuration is fixed.
	var setting error
	if s.Name == "stage" || s.Name == "verify" {
		setting = target.ErrPermanent
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		_, certificate := errors.AsType[*tls.CertificateVerificationError](err)
		switch text := err.Error(); { // the driver has no error types for these cases, so match the text
		case errors.Is(err, errNotScram), strings.Contains(text, "require_auth check failed"):
			return s.Transient(setting,
				"%s does not ask %s for a SCRAM password: use the method scram-sha-256 in pg_hba.conf; `hizo rotation run --reset` replaces a password that is stored as MD5", at, role)
		case errors.Is(err, errNoTLS), strings.Contains(text, "server rejected TLS connection"):
			return s.Transient(setting,
				"%s offers no TLS: set ssl (PostgreSQL) or client_tls_sslmode (PgBouncer) there, or option tls", at)
		case certificate, ctx.Err() != nil, target.IsBlocked(err):
			return s.NetworkError(ctx, at.Address, err)
		}
		return target.Annotate(s.NetworkError(ctx, at.Address, err), errDown, "")
	}
	switch code := e.Code; {
	case code == "28P01":
		return s.Transient(target.ErrRejected, "%s rejects the login of %s: the password is wrong (SQLSTATE %s)",
			at, role, code)
	case code == "28000" && proven:
		return s.Transient(setting, "the role %s has NOLOGIN at %s (SQLSTATE %s): give it LOGIN", role, at, code)
	// match only the file name, because the rest of the message may be translated
	case code == "28000" && strings.Contains(e.Message, "pg_hba.conf"):
		return s.Transient(setting,
			"pg_hba.conf of %s does not let %s into database %s from this node (SQLSTATE %s): add a line for the nodes of the cluster", at, role, at.database, code)
	case code == "28000":
		return s.Transient(setting,
			"%s asks %s for a client certificate or another proof that a node does not have (SQLSTATE %s): add a line for the nodes to pg_hba.conf, with scram-sha-256 and without clientcert", at, role, code)
	case code == "08P01":
		return s.Transient(errors.Join(setting, errPooler),
			"%s is a connection pooler, and does not let %s into database %s (SQLSTATE %s): check its [databases], and its auth_query or auth_file (option auth_file_at); a pooler belongs in option verify_at, not in host", at, role, at.database, code)
	case code == "53300" && proven:
		return s.Transient(errors.Join(errAuthenticated, target.ErrBusy),
			"%s has no connection left for %s (SQLSTATE %s): see CONNECTION LIMIT of the role and of database %s, and max_connections", at, role, code, at.database)
	case code == "42501" && proven:
		return s.Transient(errors.Join(target.ErrPermanent, errAuthenticated),
			"%s lacks the CONNECT privilege on database %s at %s (SQLSTATE %s): grant it, or set option database", role,
			at.database, at, code)
	case code == "57P01", code == "57P02", code == "57P03":
		return s.Transient(errDown, "%s is starting or stopping (SQLSTATE %s)", at, code)
	case proven:
		return target.Annotate(describeError(ctx, s, at.Address, err, role), errAuthenticated, "")
	}
	return describeError(ctx, s, at.Address, err, role)
}

// close closes the connection. No request may be pending.
func (p *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = p.conn.Close(ctx)     // on error, the server still ends the session when the connection drops
	_ = p.conn.Conn().Close() // after an error, the driver would wait for the server to close it
}

// exec runs one or more SQL statements, separated by semicolons. They cannot have parameters.
func (p *session) exec(ctx context.Context, statements string) error {
	return p.conn.Exec(ctx, statements).Close()
}

// value returns the only column of a query's first row as text, and reports whether there is a row.
// It uses an unnamed prepared statement, because a connection pooler may route the next statement
// to another session.
func (p *session) value(ctx context.Context, query, arg string) (string, bool, error) {
	response := p.conn.ExecParams(ctx, query, [][]byte{[]byte(arg)}, nil, nil, nil).Read()
	if response.Err != nil || len(response.Rows) == 0 || len(response.Rows[0]) == 0 {
		return "", false, response.Err
	}
	return string(response.Rows[0][0]), true, nil
}

// lockRole takes an advisory lock for the role until the end of the transaction.
func (p *session) lockRole(ctx context.Context, role string) error {
	_, _, err := p.value(ctx, `SELECT pg_advisory_xact_lock(hashtextextended('hizo/' || $1, 0))`, role)
	return err
}

// withRoleLock runs f in a transaction that holds the lock for the role.
func (p *session) withRoleLock(ctx context.Context, role string, f func() error) error {
	return describeError(ctx, p.Step, p.server.Address, p.transact(ctx, role, func() error {
		if err := p.lockRole(ctx, role); err != nil {
			return err
		}
		return f()
	}), role)
}

// row returns the first row of a query as text, or nil if there is none. Errors are converted with
// describeError.
func (p *session) row(ctx context.Context, query string, args ...string) ([]string, error) {
	var params [][]byte
	for _, a := range args {
		params = append(params, []byte(a))
	}
	response := p.conn.ExecParams(ctx, query, params, nil, nil, nil).Read()
	if response.Err != nil || len(response.Rows) == 0 {
		return nil, describeError(ctx, p.Step, p.server.Address, response.Err, p.user)
	}
	row := make([]string, maxColumns) // fixed length, so callers do not panic if the server sends too few columns
	for i := range min(len(row), len(response.Rows[0])) {
		row[i] = string(response.Rows[0][i])
	}
	return row, nil
}

const maxColumns = 8

// signalSessions is the prefix of a query that terminates sessions and counts them. Callers append
// an SQL condition that selects the sessions.
const signalSessions = `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
	WHERE pid <> pg_backend_pid() AND `

// terminateAbandoned terminates the other sessions with the given application_name, and waits until
// they are gone. Such sessions were left behind by a former Raft leader, and may still hold a lock.
// Any job can also choose that application_name, so a session is terminated only if the logged-in
// role has the privileges of the session's role.
func (p *session) terminateAbandoned(ctx context.Context, name string) error {
	return p.awaitNone(ctx, signalSessions+`application_name = $1 AND pg_has_role(session_user, usesysid, 'USAGE')`,
		name)
}

// disconnect terminates the sessions of a role, and waits until they are gone. It first tries as
// the logged-in role. If that role lacks the privileges, it tries again as the role's group
// (p.group).
func (p *session) disconnect(ctx context.Context, role string) error {
	err := p.awaitNone(ctx, signalSessions+`usename = $1`, role)
	if !target.IsPermanent(err) || p.group == "" || p.pooler || p.exec(ctx, `SET ROLE `+quoteName(p.group)) != nil {
		return err
	}
	err = p.awaitNone(ctx, signalSessions+`usename = $1`, role)
	return cmp.Or(describeError(ctx, p.Step, p.server.Address, p.exec(ctx, `SET ROLE NONE`), role), err)
}

// awaitNone repeats a query until it returns a count of zero.
func (p *session) awaitNone(ctx context.Context, query, arg string) error {
	for {
		left, _, err := p.value(ctx, query, arg)
		if err != nil {
			return describeError(ctx, p.Step, p.server.Address, err, arg)
		}
		if left == "0" {
			return nil
		}
		if err := target.Pause(ctx); err != nil {
			return p.NetworkError(ctx, p.server.Address, err)
		}
	}
}

const requiredPrivileges = "it needs CREATEROLE and, since PostgreSQL 16, ADMIN OPTION on the role; a role with SUPERUSER or REPLICATION may need a superuser"

// describeError converts err to a target error that contains no text from the server. The error
// message may name the given role.
func describeError(ctx context.Context, s target.Step, a target.Address, err error, role string) error {
	if err == nil {
		return nil
	}
	if _, ours := errors.AsType[*target.Error](err); ours {
		return err
	}
	switch code := sqlState(err); code {
	case "":
		return s.NetworkError(ctx, a, err)
	case "42501":
		return s.Permanent("permission denied: the administrator cannot change %s (SQLSTATE %s): %s", role, code,
			requiredPrivileges)
	case "42704":
		return s.Permanent("role %s not found at %s (SQLSTATE %s)", role, a, code)
	case "3D000":
		return s.Permanent("database not found at %s (SQLSTATE %s): set option database", a, code)
	case "25006":
		return s.Transient(nil, "%s is read-only (SQLSTATE %s): add the primary to option host", a, code)
	case "2BP01":
		return s.Transient(nil,
			"objects still depend on %s (SQLSTATE %s): name their databases in option databases, or write option revocation; only the administrator that granted a privilege can revoke it", role, code)
	case "55P03", "57014":
		return s.Transient(nil, "%s takes too long (SQLSTATE %s): another session holds a lock", a, code)
	case "53300":
		return s.Transient(target.ErrBusy, "%s has no connection left (SQLSTATE %s): see max_connections", a, code)
	case "57P01", "57P02", "57P03", "25P03":
		return s.Transient(nil, "%s ended the session (SQLSTATE %s)", a, code)
	default:
		return s.Transient(nil, "%s responded with SQLSTATE %s", a, code)
	}
}

// scramText matches a SCRAM verifier. None of the characters that it allows need quoting in SQL.
var scramText = regexp.MustCompile(`^SCRAM-SHA-256\$\d{1,8}:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/=]+:[A-Za-z0-9+/=]+$`)

// passwordClause returns the SQL clause that sets a role's password to the SCRAM verifier v.
func passwordClause(v string) string {
	if !scramText.MatchString(v) {
		// PostgreSQL would treat any other text as a plaintext password, and could log it.
		panic("target: not a SCRAM verifier")
	}
	return fmt.Sprintf("PASSWORD '%s'", v)
}

// sqlState returns the SQLSTATE of the server's error, or "" if the error is not the server's.
func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && len(e.Code) == 5 {
		return e.Code
	}
	return ""
}

// quoteName quotes an SQL identifier.
func quoteName(name string) string {
	return `"` + strings.ReplaceAll(strings.ReplaceAll(name, "\x00", ""), `"`, `""`) + `"`
}
