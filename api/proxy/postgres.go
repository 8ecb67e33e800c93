package proxy

import (
	"bytes"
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

// pgSession is an authenticated connection between a job and the PostgreSQL server. The proxy reads
// only the type and length of each message, to detect when the session is idle.
type pgSession struct {
	server *pgconn.HijackedConn

	mu       sync.Mutex
	up, down pgFrames
	recent   [2]byte // message types of the job's last two requests
	awaited  int     // number of ReadyForQuery messages that the server has yet to send
	unsynced bool    // the job has begun an extended query and sent no Sync yet
	status   byte    // transaction status of the last ReadyForQuery; 'I' outside a transaction
	active   bool    // a message was forwarded since the retire method last ran
	writing  bool    // a write to the job is in progress
	retired  bool    // the session no longer forwards messages
}

// pgFrames tracks message boundaries in one direction.
type pgFrames struct {
	head [5]byte // message header: type and length
	have int     // header bytes read so far; 0 between messages
	rest int64   // remaining bytes of the message body
}

// scan advances over b. For each message that ends in b, it calls the callback with the message's
// type and last byte.
func (f *pgFrames) scan(b []byte, done func(kind, last byte)) {
	for at := 0; at < len(b); {
		if f.have < len(f.head) {
			n := copy(f.head[f.have:], b[at:])
			if at, f.have = at+n, f.have+n; f.have < len(f.head) {
				return
			}
			f.rest = max(0, int64(binary.BigEndian.Uint32(f.head[1:]))-4)
		}
		n := min(f.rest, int64(len(b)-at))
		if at, f.rest = at+int(n), f.rest-n; f.rest == 0 {
			f.have = 0
			done(f.head[0], b[at-1])
		}
	}
}

func (s *pgSession) toServer(write func([]byte) (int, error), b []byte) (more bool, err error) {
	s.mu.Lock()
	if s.retired {
		s.mu.Unlock()
		return false, net.ErrClosed
	}
	s.active = true
	s.up.scan(b, func(kind, _ byte) {
		switch kind {
		case 'Q', 'S', 'F': // Query, Sync, FunctionCall
			s.awaited, s.unsynced = s.awaited+1, false
		case 'P', 'B', 'E', 'D', 'C':
			s.unsynced = true
		// CopyDone ('c') or CopyFail ('f') ends a COPY. If the client started the COPY with Execute
		// and Sync, the server has ignored that Sync and will not send ReadyForQuery for it. Stop
		// waiting for that response.
		case 'c', 'f':
			if s.recent == [2]byte{'E', 'S'} {
				s.awaited, s.unsynced = max(0, s.awaited-1), true
			}
		default:
			return
		}
		s.recent = [2]byte{s.recent[1], kind}
	})
	s.mu.Unlock()
	// Ignore a write error. The goroutine that reads from the server forwards the server's last
	// messages to the job, and then closes the session.
	_, _ = write(b)
	return s.up.have > 0 || s.up.head[0] == 'd', nil
}

func (s *pgSession) toJob(conn net.Conn, b []byte) (more bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		return false, net.ErrClosed
	}
	s.down.scan(b, func(kind, last byte) {
		if kind == 'Z' {
			s.awaited, s.status, s.active = max(0, s.awaited-1), last, true
		}
	})
	s.writing = true
	s.mu.Unlock()
	_, err = conn.Write(b)
	s.mu.Lock()
	s.writing = false
	return s.down.have > 0 || s.down.head[0] == 'D' || s.down.head[0] == 'd', err
}

// retire stops forwarding in both directions if the session has been idle since the previous call
// to retire. It reports whether forwarding was stopped.
func (s *pgSession) retire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = !s.active && !s.writing && !s.unsynced && s.awaited == 0 && s.status == 'I' &&
		s.up.have+s.down.have == 0
	s.active = false
	return s.retired
}

func (s *pgSession) relayTraffic(ctx context.Context, conn net.Conn, drain <-chan struct{}, idleAfter time.Duration) {
	read, write := s.server.Conn.Read, s.server.Conn.Write
	if above, ok := s.server.Conn.(*tls.Conn); ok {
		if below, ok := above.NetConn().(*readAhead); ok {
			read = func(b []byte) (int, error) { return below.readAvailable(above, b) }
			write = func(b []byte) (int, error) { return below.writeThrough(above, b) }
		}
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	var both sync.WaitGroup
	both.Go(func() { defer end(); relay(conn.Read, func(b []byte) (bool, error) { return s.toServer(write, b) }) })
	both.Go(func() {
		defer end()
		relay(read, withBatching(func(b []byte) (bool, error) { return s.toJob(conn, b) }))
	})
	var look <-chan time.Time
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-drain:
			s.mu.Lock()
			s.active = false
			s.mu.Unlock()
			drain, look = nil, time.After(idleAfter)
		case <-look:
			if look = time.After(idleAfter); s.retire() {
				pgFatal(conn, "57P01", "terminating connection because its credential is being retired: connect again")
				_ = s.server.Conn.SetWriteDeadline(time.Now().Add(time.Second)) // the server may have stopped reading
				// without Terminate, the server would log the disconnect as an error
				_ = pgSend(s.server.Conn, &pgproto3.Terminate{})
				end()
			}
		}
	}
	_ = conn.Close()
	_ = s.server.Conn.Close()
	both.Wait()
	// Cancel the running query. Otherwise the server would notice the closed connection only after
	// the query had finished.
	if s.awaited > 0 || s.unsynced {
		s.cancel(2 * time.Second)
	}
}

// cancel asks the server to cancel the running query. It opens a new connection with the same TLS
// settings as the session. The protocol reports neither success nor failure.
func (s *pgSession) cancel(timeout time.Duration) {
	ctx, stop := context.WithTimeout(context.Background(), timeout)
	defer stop()
	conn, err := outbound.Redial(ctx, s.server.Conn.RemoteAddr())
	if err != nil {
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	var resp [1]byte
	if s.server.TLSConfig != nil {
		_ = pgSend(conn, &pgproto3.SSLRequest{}) // if the send fails, the following read fails too
		if _, err := io.ReadFull(conn, resp[:]); err != nil || resp[0] != 'S' {
			return
		}
		conn = tls.Client(conn, s.server.TLSConfig)
	}
	if pgSend(conn, &pgproto3.CancelRequest{ProcessID: s.server.PID, SecretKey: s.server.SecretKey}) == nil {
		// Wait until the server closes the connection. Otherwise the cancel request might be
		// processed late, and cancel the job's next query instead.
		_, _ = conn.Read(resp[:])
	}
}

// pgRisks is a query that lists the database user's dangerous privileges, including those available
// through SET ROLE.
const pgRisks = `
SELECT DISTINCT risk FROM pg_roles r, LATERAL (VALUES
  (rolsuper, 'act as a superuser'),
  (rolcreaterole, 'create users with passwords of its own (CREATEROLE)'),
  (rolreplication, 'read the changes of all tables, or copy the server with its password hashes (REPLICATION)'),
  (rolcanlogin AND rolname <> session_user, 'become another user and set that password (SET ROLE)'),
  (rolname IN ('pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program'), 'reach the files of the server (' || rolname || ')'),
  (has_column_privilege(r.oid, 'pg_authid', 'rolpassword', 'SELECT') OR has_column_privilege(r.oid, 'pg_shadow', 'passwd', 'SELECT'), 'read password hashes (pg_authid)'),
  (rolname = 'pg_read_all_stats', 'read the statements of other users, which may set passwords (pg_read_all_stats)')
) AS risks(holds, risk) WHERE holds AND pg_has_role(session_user, r.oid, 'MEMBER')
UNION SELECT 'log in from the server itself, where other host rules apply (' || extname || ')' FROM pg_extension WHERE extname IN ('dblink', 'postgres_fdw')
ORDER BY 1`

func (p *postgres) Check(ctx context.Context, fields map[string]secret.Bytes) ([]Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*loginTimeout)
	defer cancel()
	c, err := p.config(fields, map[string]string{"application_name": "hizo upstream check"})
	if err != nil {
		return nil, err
	}
	found := []Finding{
		fact("The login works. A job has all privileges of the user in: %s.", strings.Join(p.databases, ", ")),
	}
	for _, c.Database = range p.databases {
		conn, err := pgConnect(ctx, c)
		if err != nil {
			return nil, err
		}
		// Set search_path explicitly. Otherwise a job could change the database user's default
		// search_path, so that this query reads fake system catalogs.
		results, err := conn.Exec(ctx, "SET LOCAL search_path = pg_catalog, pg_temp;"+pgRisks).ReadAll()
		_ = conn.Close(ctx) // an error does not matter, because the results have been read
		if err != nil || len(results) != 2 {
			found = append(found, warning("The user's privileges in %s can't be read: check them manually.", c.Database))
			continue
		}
		for _, row := range results[1].Rows {
			if f := warning("A job can %s. Use a user without this privilege.",
				bytes.Join(row, nil)); !slices.Contains(found, f) {
				found = append(found, f)
			}
		}
	}
	if p.tls == nil {
		found = append(found, warning(
			"With tls=disable, an attacker on the network can take over a session and test guesses of the password."))
	}
	return append(found, p.checkBypass(ctx, c),
		fact("A job can lock the broker out by changing the password, and can see and end other sessions of the same user. A lease role gives each run its own user.")), nil
}

// checkBypass tests whether a job could log in to the server without the proxy. It connects without
// the client certificate, both with and without TLS. The test needs no password, because
// pg_hba.conf rejects a client before the password prompt.
func (p *postgres) checkBypass(ctx context.Context, c *pgconn.Config) Finding {
	result := fact("From this host the server rejects the user without the broker's client certificate, so a password that a job sets is useless here.")
	c.Password, c.RequireAuth = "", "none"
	for _, c.Database = range append(slices.Clone(p.databases), "postgres", "template1") {
		for _, c.TLSConfig = range slices.Compact([]*tls.Config{p.tls, nil}) {
			way := "to " + c.Database + " with TLS"
			if c.TLSConfig == nil {
				way = "to " + c.Database + " without TLS"
			}
			conn, err := pgConnect(ctx, c)
			if err == nil {
				_ = conn.Close(ctx)
				return warning("A job needs no broker: the server admits the user %s and asks for no password. Remove the trust line from pg_hba.conf.", way)
			}
			if e, _ := errors.AsType[pgError](err); e.code != "28000" && !result.Warning {
				result = warning("A job can set its own password (ALTER ROLE) and then log in without the broker: the server demands no client certificate for a login %s. "+
					"Require one in pg_hba.conf (clientcert=verify-ca) and store it in the fields client_cert and client_key, or use a lease role, whose user ends with the run.", way)
			}
		}
	}
	return result
}
