package target

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// pgLimits bounds how long a transaction may last at the server. So a leader that was stopped in the middle does not keep its
// lock for ever: its session ends, and the server rolls back what was not committed.
const pgLimits = `SET LOCAL statement_timeout = '10s'; SET LOCAL lock_timeout = '5s'; SET LOCAL idle_in_transaction_session_timeout = '10s'`

// pgMaxMessage bounds the memory that an answer of the server can take.
const pgMaxMessage = 1 << 20

// pgServer is a PostgreSQL server, and the database to connect to.
type pgServer struct {
	address
	database string
}

func (o *options) postgres() pgServer {
	return pgServer{o.address(5432), o.text("database", "postgres")}
}

// pgSession is one connection of one call.
type pgSession struct {
	conn   *pgconn.PgConn
	server pgServer
	step
}

// pgConnect logs in. name is what the server shows of the session in pg_stat_activity.
func pgConnect(ctx context.Context, s step, server pgServer, l login, name string) (*pgSession, error) {
	c, err := pgconn.ParseConfig("host=localhost user=none dbname=none sslmode=disable connect_timeout=10")
	if err != nil {
		return nil, s.passing(nil, "the environment of this node changes how PostgreSQL is reached; unset the variables PG*")
	}
	c.Host, c.Port, c.Database, c.TLSConfig = server.host, uint16(server.port), server.database, server.tls
	c.User, c.Password = l.username, string(l.password.Reveal())
	c.Fallbacks = nil
	c.RuntimeParams = map[string]string{"application_name": name}
	c.MaxProtocolMessageBodyLen = pgMaxMessage
	c.RequireAuth = "scram-sha-256"                      // the server gets no password, and one that accepts any password is refused
	c.OnNotice = func(*pgconn.PgConn, *pgconn.Notice) {} // notices are text of the server
	conn, err := pgconn.ConnectConfig(ctx, c)
	if err != nil {
		return nil, pgError(ctx, s, server.address, err, l.username)
	}
	return &pgSession{conn: conn, server: server, step: s}, nil
}

// close closes the connection. The server has answered everything by then.
func (p *pgSession) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = p.conn.Close(ctx) // the server ends the session with the connection
}

// exec runs statements without parameters; several are separated by semicolons.
func (p *pgSession) exec(ctx context.Context, statements string) error {
	return p.conn.Exec(ctx, statements).Close()
}

// value returns the only column of a query's first row, as text, and whether there is a row. The statement has no name, because
// a pooler between us and the server may give the next one to another session.
func (p *pgSession) value(ctx context.Context, query, arg string) (string, bool, error) {
	answer := p.conn.ExecParams(ctx, query, [][]byte{[]byte(arg)}, nil, nil, nil).Read()
	if answer.Err != nil || len(answer.Rows) == 0 {
		return "", false, answer.Err
	}
	return string(answer.Rows[0][0]), true, nil
}

// locked runs f in a transaction. Only one such transaction about the same role runs at a time.
func (p *pgSession) locked(ctx context.Context, role string, f func() error) error {
	err := p.exec(ctx, `BEGIN; `+pgLimits)
	if err == nil {
		_, _, err = p.value(ctx, `SELECT pg_advisory_xact_lock(hashtextextended('hizo/' || $1, 0))`, role)
	}
	if err == nil {
		err = f()
	}
	if err == nil {
		err = p.exec(ctx, `COMMIT`)
	} else {
		_ = p.exec(ctx, `ROLLBACK`) // if it fails, the server rolls back when the session closes
	}
	return pgError(ctx, p.step, p.server.address, err, role)
}

// salt reads which attempt set a role's password, and how the attempt left it.
func (s pgServer) salt(ctx context.Context, role string) (id [saltIDLen]byte, m mark, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.address.String())
	if err != nil {
		return id, markNone, err
	}
	defer func() { _ = conn.Close() }() // the login was only begun
	salt, err := saltOf(ctx, conn, s.tls, role, s.database)
	if errors.Is(err, errNotScram) {
		return id, markNone, nil // an MD5 password, or one that another system checks
	}
	id, m = readSalt(salt)
	return id, m, err
}

// pgError describes an error without repeating the server's text. role is the role that the call was about.
func pgError(ctx context.Context, s step, a address, err error, role string) error {
	if err == nil {
		return nil
	}
	if _, ours := errors.AsType[*Error](err); ours {
		return err
	}
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return s.network(ctx, a, err)
	}
	switch code := refused.Code; code {
	case "28P01", "28000":
		return s.passing(ErrRefused, "%s refuses the login of %s (SQLSTATE %s)", a, role, code)
	case "42501":
		return s.permanent("the administrator may not do this to %s (SQLSTATE %s): it needs CREATEROLE and, since PostgreSQL 16, ADMIN OPTION on the role", role, code)
	case "42704":
		return s.permanent("there is no role %s at %s (SQLSTATE %s)", role, a, code)
	case "3D000":
		return s.permanent("there is no such database at %s (SQLSTATE %s): set option database", a, code)
	case "25006":
		return s.passing(nil, "%s is a read-only standby (SQLSTATE %s): set option host to the primary", a, code)
	case "2BP01":
		return s.passing(nil, "objects still depend on %s (SQLSTATE %s): name their databases in option databases, or write option revocation", role, code)
	case "55P03", "57014":
		return s.passing(nil, "%s takes too long (SQLSTATE %s): another session holds a lock", a, code)
	case "53300":
		return s.passing(nil, "%s has no connection left (SQLSTATE %s)", a, code)
	case "57P01", "57P02", "57P03", "25P03":
		return s.passing(nil, "%s ended the session (SQLSTATE %s)", a, code)
	default:
		return s.passing(nil, "%s answers with SQLSTATE %s", a, code)
	}
}

// scramText matches a verifier. No character of it needs quoting.
var scramText = regexp.MustCompile(`^SCRAM-SHA-256\$4096:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/=]+:[A-Za-z0-9+/=]+$`)

// pgPassword is the clause that sets a password.
func pgPassword(v string) string {
	if !scramText.MatchString(v) {
		panic("target: not a SCRAM verifier") // the server would log the text, and take it for a password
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

// pgName quotes a name for a statement.
func pgName(name string) string {
	return `"` + strings.ReplaceAll(strings.ReplaceAll(name, "\x00", ""), `"`, `""`) + `"`
}
