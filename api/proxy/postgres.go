package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// Protocol constants from the PostgreSQL manual, "Frontend/Backend Protocol", version 3.0.
const (
	pgCancelRequest = 80877102
	pgSSLRequest    = 80877103
	pgGSSRequest    = 80877104
	pgMaxPacket     = 10000 // maximum bytes of a startup packet, as in the PostgreSQL server
	// pgMaxLogin limits the bytes that the server may send during a login or Check, because the
	// driver buffers all of them.
	pgMaxLogin = 1 << 20
	pgMaxName  = 63 // maximum bytes of a name; the server truncates longer names
)

type postgres struct {
	host, user  string
	port        uint16
	tls         *tls.Config
	databases   []string
	replication bool
	idleAfter   time.Duration // minimum pause between two statements for a session to count as idle
	sessions    sync.Map      // maps pgCancelKey to *pgSession
}

// pgCancelKey is the key that a job must present to cancel a query. The proxy generates it, so that
// the job never learns the PostgreSQL server's own cancel key.
type pgCancelKey struct {
	pass, label string
	key         [8]byte // the process ID, followed by four random bytes
}

func newPostgres(o *options) Protocol {
	p := &postgres{host: o.text("host", ""), user: o.text("user", ""), idleAfter: 2 * time.Second}
	o.require(p.host != "" && !strings.ContainsAny(p.host, `/\,@: `) || net.ParseIP(p.host) != nil, "host",
		"must be one host name or IP address")
	port, err := strconv.ParseUint(o.text("port", "5432"), 10, 16)
	o.require(err == nil && port > 0, "port", "must be a number from 1 to 65535")
	p.port, p.tls = uint16(port), o.tls(p.host)
	p.databases = o.list("database", "iris,wine")
	p.replication = o.choice("replication", "no", "yes") == "yes"
	return p
}

func (*postgres) Fields() []string {
	return []string{"username", "password", "client_cert", "client_key"}
}
func (*postgres) Local() Local { return Local{Socket: ".s.PGSQL.5432"} }

func (p *postgres) Serve(ctx context.Context, conn net.Conn, job Job) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	err := p.serve(ctx, conn, job)
	if err == nil || err == io.EOF { // EOF is normal: libpq disconnects in order to prompt for a password
		return nil
	}
	code := "08006"
	if e, ok := errors.AsType[pgError](err); ok {
		code = e.code
	}
	pgFatal(conn, code, err.Error())
	return err
}

func (p *postgres) serve(ctx context.Context, conn net.Conn, job Job) error {
	_ = conn.SetDeadline(time.Now().Add(loginTimeout)) // fails only if conn is closed
	code, body, err := pgStart(conn)
	if err != nil {
		return err
	}
	if code == pgCancelRequest { // a cancel request gets no response, so guessing keys reveals nothing
		if len(body) == 8 {
			if s, ok := p.sessions.Load(pgCancelKey{job.Pass, job.Label, [8]byte(body)}); ok {
				s.(*pgSession).cancel(loginTimeout)
			}
		}
		return nil
	}
	params, err := p.authenticate(conn, job, code, body)
	if err != nil {
		return err
	}
	_ = conn.SetDeadline(time.Time{})
	return withCredential(ctx, job.Source, func(ctx context.Context, c *Credential) error {
		s, err := p.open(ctx, c.Fields, params)
		if err != nil {
			return err
		}
		defer s.server.Conn.Close()
		key := pgCancelKey{pass: job.Pass, label: job.Label}
		binary.BigEndian.PutUint32(key.key[:], s.server.PID)
		rand.Read(key.key[4:])
		p.sessions.Store(key, s)
		defer p.sessions.Delete(key)

		welcome := []pgproto3.Message{&pgproto3.AuthenticationOk{}}
		for name, value := range s.server.ParameterStatuses {
			welcome = append(welcome, &pgproto3.ParameterStatus{Name: name, Value: value})
		}
		if len(s.server.SecretKey) > 0 {
			welcome = append(welcome, &pgproto3.BackendKeyData{ProcessID: s.server.PID, SecretKey: key.key[4:]})
		}
		if err := pgSend(conn, append(welcome, &pgproto3.ReadyForQuery{TxStatus: s.server.TxStatus})...); err != nil {
			return err
		}
		s.relayTraffic(ctx, conn, c.Drain, p.idleAfter)
		if s.retired && c.Drained != nil {
			c.Drained()
		}
		return nil
	})
}

// pgError is an error with the SQLSTATE code that is sent to the client.
type pgError struct{ code, text string }

func (e pgError) Error() string { return e.text }

// Is makes the error of a failed login match errRejected. PgBouncer has no specific SQLSTATE for a
// failed login, so its error is recognized by the message text.
func (e pgError) Is(target error) bool {
	return target == errRejected &&
		(e.code == "28P01" || e.code == "08P01" && strings.Contains(e.text, "authentication failed"))
}

var errPgPacket = pgError{
	"08P01", "this is no login of PostgreSQL's protocol 3 without TLS: use sslmode=disable, the broker encrypts the connection to the server",
}

func pgSend(w io.Writer, messages ...pgproto3.Message) (err error) {
	var b []byte
	for _, m := range messages {
		if b, err = m.Encode(b); err != nil {
			return err
		}
	}
	_, err = w.Write(b)
	return err
}

// pgFatal sends the job a FATAL error before its connection is closed, on a best-effort basis.
func pgFatal(conn net.Conn, code, text string) {
	_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
	_ = pgSend(conn, &pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: code, Message: "hizo: " + text,
	})
}

// pgPacket reads exactly one length-prefixed packet. It does not read ahead, so a query that the
// client has already sent stays in the socket.
func pgPacket(r io.Reader, least uint32) ([]byte, error) {
	var n uint32
	if err := binary.Read(r, binary.BigEndian, &n); err != nil {
		return nil, err
	}
	if n < 4+least || n > pgMaxPacket {
		return nil, errPgPacket
	}
	b := make([]byte, n-4)
	_, err := io.ReadFull(r, b)
	return b, err
}

// pgStart declines SSL and GSS encryption requests, and returns the first other packet.
func pgStart(conn io.ReadWriter) (code uint32, body []byte, err error) {
	for range 3 {
		b, err := pgPacket(conn, 4)
		if err == io.EOF && code == pgSSLRequest {
			return 0, nil,
				errors.New("the client disconnected after it requested TLS: add ?sslmode=disable to its URL and use no channel_binding=require, the broker encrypts the connection to the server")
		} else if err != nil {
			return 0, nil, err
		}
		if code = binary.BigEndian.Uint32(b); code != pgSSLRequest && code != pgGSSRequest {
			return code, b[4:], nil
		}
		if _, err := conn.Write([]byte{'N'}); err != nil {
			return 0, nil, err
		}
	}
	return 0, nil, errPgPacket
}

// authenticate checks a StartupMessage and the password that the job presents to the proxy. It
// returns the startup parameters to forward to the PostgreSQL server.
func (p *postgres) authenticate(conn io.ReadWriter, job Job, version uint32, body []byte) (map[string]string, error) {
	text, ended := strings.CutSuffix(string(body), "\x00\x00")
	words := strings.Split(text, "\x00")
	if version>>16 != 3 || !ended || len(words)%2 != 0 {
		return nil, errPgPacket
	}
	params := map[string]string{}
	var extensions []string
	for pair := range slices.Chunk(words, 2) {
		switch {
		case pair[0] == "": // the PostgreSQL server would read an empty name as the end of the parameter list
			return nil, errPgPacket
		case strings.HasPrefix(pair[0], "_pq_."):
			extensions = append(extensions, pair[0])
		case slices.Contains([]string{"user", "database", "replication", "application_name"}, strings.ToLower(pair[0])):
			params[strings.ToLower(pair[0])] = pair[1] // a server may match these names case-insensitively
		default:
			params[pair[0]] = pair[1]
		}
	}
	if version != pgproto3.ProtocolVersion30 || extensions != nil {
		// Send the full protocol version in NewestMinorProtocol, despite the field's name.
		// PostgreSQL servers do the same, and libpq requires it.
		if err := pgSend(conn, &pgproto3.NegotiateProtocolVersion{
			NewestMinorProtocol: pgproto3.ProtocolVersion30, UnrecognizedOptions: extensions,
		}); err != nil {
			return nil, err
		}
	}
	if err := pgAskPass(conn, job); err != nil {
		return nil, err
	}
	delete(params, "user")
	for _, o := range pgVariables("", "") {
		delete(params, o.parameter) // asyncpg and pgx send the URL parameters that they do not know
	}
	params["database"] = cmp.Or(params["database"], p.databases[0])
	if !slices.Contains(p.databases, params["database"]) {
		return nil, pgError{"42501", "the upstream allows only these databases: " + strings.Join(p.databases, ", ")}
	}
	if slices.Contains([]string{"", "0", "false", "off", "no"}, params["replication"]) {
		delete(params, "replication")
	} else if !p.replication {
		return nil, pgError{"42501", "the upstream does not allow replication"}
	}
	// Prefix application_name with the job's label, so that the label appears in the server's log
	// even if the client sets its own name.
	name := strings.TrimSpace(job.Label + " " + params["application_name"])
	params["application_name"] = name[:min(len(name), pgMaxName)]
	return params, nil
}

func pgAskPass(conn io.ReadWriter, job Job) error {
	if job.Pass == "" {
		return nil
	}
	if err := pgSend(conn, &pgproto3.AuthenticationCleartextPassword{}); err != nil {
		return err
	}
	var kind [1]byte
	if _, err := io.ReadFull(conn, kind[:]); err != nil {
		return err
	}
	if kind[0] != 'p' {
		return errPgPacket
	}
	b, err := pgPacket(conn, 1)
	if err == nil && !job.acceptsPass(string(b[:len(b)-1])) {
		return pgError{"28P01", errPass.Error()}
	}
	return err
}

// pgDefaults returns a configuration in which every setting is explicit, so that the driver takes
// nothing from PG* environment variables, a service file or .pgpass.
func pgDefaults() (*pgconn.Config, error) {
	return pgconn.ParseConfig("host=localhost port=5432 user=none password=none dbname=none passfile='' connect_timeout=0 " +
		"sslmode=disable sslrootcert='' sslcert='' sslkey='' sslcertmode=allow sslnegotiation=postgres channel_binding=prefer " +
		"require_auth=scram-sha-256 target_session_attrs=any min_protocol_version=3.0 max_protocol_version=3.0")
}

func (p *postgres) config(fields map[string]secret.Bytes, params map[string]string) (*pgconn.Config, error) {
	c, err := pgDefaults()
	if err != nil {
		return nil, errors.New("the broker's environment has a PostgreSQL setting that can't be read: unset PGSERVICE")
	}
	c.Host, c.Port, c.TLSConfig, c.Fallbacks = p.host, p.port, p.tls.Clone(), nil
	route := outbound.OtherTLS.IfTLS(p.tls).For(net.JoinHostPort(p.host, fmt.Sprint(p.port)))
	c.LookupFunc = outbound.KeepName
	if route == outbound.Direct {
		c.LookupFunc = pgLookup
	}
	c.DialFunc = func(ctx context.Context, _, address string) (net.Conn, error) {
		return outbound.Dial(ctx, route, address)
	}
	c.Database, c.RuntimeParams, c.MaxProtocolMessageBodyLen = params["database"], params, pgMaxLogin
	c.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		return pgproto3.NewFrontend(&limitedReader{R: r, N: pgMaxLogin}, w)
	}
	c.User, c.Password = cmp.Or(p.user, string(fields["username"].Reveal())), string(fields["password"].Reveal())
	if c.User == "" || strings.ContainsRune(c.User, 0) {
		return nil, errors.New("the secret needs the field username, or the upstream the option user")
	}
	if p.tls == nil {
		return c, nil
	}
	// Allow methods other than SCRAM only over TLS, which verifies the server's identity.
	c.RequireAuth = "scram-sha-256,md5,password,none"
	if fields["client_cert"].Len()+fields["client_key"].Len() > 0 {
		pair, err := tls.X509KeyPair(fields["client_cert"].Reveal(), fields["client_key"].Reveal())
		if err != nil {
			return nil, errors.New("the fields client_cert and client_key are not a certificate and its key in PEM")
		}
		c.TLSConfig.Certificates = []tls.Certificate{pair}
	}
	return c, nil
}

// pgLookup returns the hosts that the driver tries in order, for example after a server has
// reported that it is starting up. If the name has several addresses, the name itself comes first:
// outbound.Dial skips an address that does not respond, whereas the driver would wait for it.
func pgLookup(ctx context.Context, host string) ([]string, error) {
	all, err := outbound.LookupHost(ctx, host)
	if len(all) > 1 {
		all = slices.Insert(all, 0, host)
	}
	return all, err
}

// pgConnect logs in to the server. It returns a pgError instead of the driver's error, which
// contains the password.
func pgConnect(ctx context.Context, c *pgconn.Config) (*pgconn.PgConn, error) {
	conn, err := pgconn.ConnectConfig(ctx, c)
	if err == nil {
		return conn, nil
	}
	scrub := redact.New([]byte(c.Password))
	defer scrub.Wipe()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && len(e.Code) == 5 {
		return nil, pgError{e.Code, fmt.Sprintf("the server rejects the broker's login: %q", scrub.Text(e.Message))}
	}
	return nil, pgError{"08001", scrub.Text(err.Error())}
}

func (p *postgres) open(
	ctx context.Context, fields map[string]secret.Bytes, params map[string]string,
) (*pgSession, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	c, err := p.config(fields, params)
	if err != nil {
		return nil, err
	}
	dial := c.DialFunc
	c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &readAhead{joinedWrites: joinedWrites{Conn: conn}}, nil
	}
	conn, err := pgConnect(ctx, c)
	if err != nil {
		return nil, err
	}
	s := &pgSession{status: 'I'}
	if err = conn.SyncConn(ctx); err == nil {
		s.server, err = conn.Hijack()
	}
	if err != nil {
		_ = conn.Close(ctx)
		return nil, errors.New("the server ended the session right after the login")
	}
	s.server.Config, s.server.Frontend = nil, nil // drop the references to the password and the driver's buffers
	return s, nil
}
