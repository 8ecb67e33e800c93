package proxy

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

const askCleartext = "R\x00\x00\x00\x08\x00\x00\x00\x03"

func startPostgres(t *testing.T) *servertest.Postgres {
	db := servertest.StartPostgres(t)
	db.Exec(t, "CREATE USER job PASSWORD '"+canary+"'")
	return db
}

func connect(t *testing.T, url string) *pgconn.PgConn {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), url)
	must(t, err)
	t.Cleanup(func() { c.Conn().Close() })
	return c
}

func ask(ctx context.Context, url, sql string) (string, error) {
	c, err := pgconn.Connect(ctx, url)
	if err != nil {
		return "", err
	}
	defer c.Close(ctx)
	r := c.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if r.Err != nil {
		return "", r.Err
	}
	return string(r.Rows[0][0]), nil
}

func sleepers(t *testing.T, db *servertest.Postgres) int {
	return len(db.Query(t, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
}

func longQuery(t *testing.T, db *servertest.Postgres, c *pgconn.PgConn) (wait func() error) {
	r := c.Exec(t.Context(), "SELECT pg_sleep(45)")
	eventually(t, "the query runs", func() bool { return sleepers(t, db) == 1 })
	return func() error {
		eventually(t, "the query ends at the server", func() bool { return sleepers(t, db) == 0 })
		return r.Close()
	}
}

func hostAndPort(address string) []string {
	host, port, _ := net.SplitHostPort(address)
	return []string{"host", host, "port", port}
}

func postgresSubject(t *testing.T) subject {
	db := startPostgres(t)
	return subject{
		options: db.Config(), at: hostAndPort, plain: "N" + askCleartext,
		echo: func(ctx context.Context, url, text string) (string, error) { return ask(ctx, url, "SELECT '"+text+"'") },
		hang: func(t *testing.T, url string) func() error { return longQuery(t, db, connect(t, url)) },
		outside: func(ctx context.Context, url string) error {
			_, err := ask(ctx, strings.Replace(url, "/postgres", "/template1", 1), "SELECT 1")
			return err
		},
	}
}

func wire(t testing.TB, messages ...pgproto3.Message) string {
	var b strings.Builder
	must(t, pgSend(&b, messages...))
	return b.String()
}

func startup(pairs ...string) *pgproto3.StartupMessage {
	return &pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: with(map[string]string{"user": "postgres"}, pairs...),
	}
}

func TestPostgres(t *testing.T) {
	db := startPostgres(t)
	p, valid := build(t, "postgresql", db.Config()), login("job", canary)
	p.(*postgres).idleAfter = 30 * time.Millisecond
	talk := func(t *testing.T, address string, messages ...pgproto3.Message) string {
		got, _ := io.ReadAll(dial(t, address, wire(t, messages...))) // a rejected connection may be reset
		return string(got)
	}
	showPass, who := &pgproto3.PasswordMessage{Password: pass}, &pgproto3.Query{
		String: "SELECT 'I am ' || session_user || ' in ' || current_database()",
	}

	t.Run("psql over a Unix socket", func(t *testing.T) {
		b := startBroker(t, p, valid)
		dir, err := os.MkdirTemp("", "a b")
		must(t, err)
		defer os.RemoveAll(dir)
		listen(t, "unix", filepath.Join(dir, p.Local().Socket), func(conn net.Conn) {
			p.Serve(t.Context(), tapped{conn, b}, Job{Label: "hizo run-8", Source: b})
		})
		cmd := exec.Command("psql", "-XAt", p.OtherURL("socket_url", Endpoint{Dir: dir}),
			"-c", "CREATE TEMP TABLE n (i int)", "-c", "COPY n FROM STDIN", "-c", "SELECT user, sum(i) FROM n")
		cmd.Env, cmd.Stdin = append(os.Environ(), "PGPORT=1", "PGUSER=postgres",
			"PGSSLMODE=require"), strings.NewReader(strings.Repeat("2\n", 100_000))
		out, err := cmd.CombinedOutput()
		says(t, string(out), "job|200000")
		must(t, err)
		says(t, db.Log(t), "job@postgres hizo run-8 psql")
	})
	// libpq reads a setting from the environment if the URL does not specify it (PostgreSQL 18
	// manual, "Environment Variables"). asyncpg 0.32 and pgx 5 send unknown URL parameters to the
	// server.
	t.Run("the URL overrides inherited settings", func(t *testing.T) {
		env := map[string]string{
			"PGSSLMODE": "verify-full", "PGCHANNELBINDING": "require", "PGGSSENCMODE": "require",
			"PGHOSTADDR": "127.0.0.2", "PGHOST": "a.test", "PGPORT": "1", "PGUSER": "postgres", "PGPASSWORD": "x",
		}
		url := p.URL(Endpoint{
			Address: startBroker(t, p, valid).address, Pass: pass,
			Getenv: func(name string) string { return env[name] },
		})
		_, err := ask(t.Context(), url, "SELECT 1")
		must(t, err)
		cmd := exec.Command("psql", "-XAtw", url, "-c", "SELECT user")
		cmd.Env = os.Environ()
		for name, value := range env {
			cmd.Env = append(cmd.Env, name+"="+value)
		}
		out, _ := cmd.CombinedOutput()
		equal(t, "output", string(out), "job\n")
	})
	t.Run("a query sent ahead waits for the second login", func(t *testing.T) {
		b := startBroker(t, p, login("job", "stale"), valid)
		says(t, talk(t, b.address, &pgproto3.GSSEncRequest{}, &pgproto3.SSLRequest{}, startup(), showPass, who,
			&pgproto3.Terminate{}), "I am job in postgres")
	})
	t.Run("hostile logins", func(t *testing.T) {
		b := startBroker(t, p, valid)
		says(t, talk(t, b.address, startup(), startup()), "08P01")
		says(t, talk(t, b.address, startup("", "x")), "08P01")
		says(t, talk(t, b.address, startup("database", "postgres2"), showPass), "42501")
		says(t, talk(t, b.address, startup("Database", "template1"), showPass), "42501")
		says(t, talk(t, b.address, startup("replication", "database"), showPass), "does not allow replication")
		equal(t, "credentials", b.acquired.Load(), 0)
		for _, s := range []*pgproto3.StartupMessage{startup("options", "template1"), startup("role", "postgres")} {
			says(t, talk(t, b.address, s, showPass), "the server rejects")
		}
	})
	t.Run("a newer client is told the version", func(t *testing.T) {
		url := startBroker(t, p, valid).url + "?max_protocol_version=3.2&search_path=mine"
		got, err := ask(t.Context(), url, "SHOW search_path")
		must(t, err)
		equal(t, "search_path", got, "mine")
		s := startup("_pq_.new", "1")
		s.ProtocolVersion = pgproto3.ProtocolVersion32
		says(t, talk(t, startBroker(t, p).address, s, showPass), "\x00\x03\x00\x00\x00\x00\x00\x01_pq_.new\x00")
	})
	t.Run("the environment decides nothing", func(t *testing.T) {
		for name, value := range map[string]string{
			"PGHOST": "a.test,b.test", "PGPORT": "1", "PGUSER": "postgres", "PGSSLMODE": "disable",
			"PGSSLROOTCERT": "/none", "PGOPTIONS": "-c none=1", "PGTARGETSESSIONATTRS": "standby",
			"PGSSLNEGOTIATION": "direct",
		} {
			t.Setenv(name, value)
		}
		query := &pgproto3.Query{String: "SELECT user || ' ' || ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"}
		says(t, talk(t, startBroker(t, p, valid).address, startup(), showPass, query, &pgproto3.Terminate{}),
			"job true")
	})
	t.Run("without TLS only SCRAM", func(t *testing.T) {
		plain := with(db.Config(), "tls", "disable", "ca", "")
		connect(t, startBroker(t, build(t, "postgresql", plain), valid).url)
		says(t, warnings(t, build(t, "postgresql", plain), valid), "tls=disable")
		address := listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
			defer conn.Close()
			io.WriteString(conn, askCleartext)
			conn.(*net.TCPConn).CloseWrite()
			got, _ := io.ReadAll(conn)
			noCanary(t, got)
		})
		says(t, talk(t, startBroker(t, build(t, "postgresql", plain, hostAndPort(address)...), valid).address,
			startup(), showPass), "08001")
	})
	t.Run("only its own key cancels a query", func(t *testing.T) {
		b := startBroker(t, p, valid)
		c, neighbor := connect(t, b.url), connect(t, b.url)
		wait := longQuery(t, db, c)
		own := &pgproto3.CancelRequest{ProcessID: c.PID(), SecretKey: c.SecretKey()}
		talk(t, b.address, &pgproto3.CancelRequest{ProcessID: c.PID(), SecretKey: neighbor.SecretKey()})
		talk(t, listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
			p.Serve(t.Context(), conn, Job{Pass: "another run"})
		}), own)
		talk(t, net.JoinHostPort(servertest.Host, db.Config()["port"]), own)
		equal(t, "running queries", sleepers(t, db), 1)
		talk(t, b.address, own)
		says(t, wait(), "57014")
	})
	t.Run("draining ends only idle sessions", func(t *testing.T) {
		b := startBroker(t, p, valid)
		idle, transaction, busy := connect(t, b.url), connect(t, b.url), connect(t, b.url)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		must(t, idle.ExecParams(ctx, "SELECT repeat('Z', 100000)", nil, nil, nil, nil).Read().Err)
		must(t, transaction.Exec(ctx, "BEGIN").Close())
		wait := longQuery(t, db, busy)
		close(b.drain)
		says(t, talk(t, b.address, startup(), showPass, &pgproto3.Query{String: "CREATE TEMP TABLE n (i int)"},
			&pgproto3.Parse{Query: "COPY n FROM STDIN"},
			&pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}, &pgproto3.CopyData{Data: []byte("1\n")},
			&pgproto3.CopyDone{}, &pgproto3.Sync{}), "57P01")
		says(t, idle.WaitForNotification(ctx), "57P01")
		must(t, transaction.Exec(ctx, "COMMIT").Close())
		says(t, transaction.WaitForNotification(ctx), "57P01")
		must(t, busy.CancelRequest(ctx))
		says(t, wait(), "57014")
		eventually(t, "release", func() bool { return b.held.Load() == 0 })
	})
	t.Run("PgBouncer", func(t *testing.T) {
		pooler := db.StartPgBouncer(t, "auth_type = scram-sha-256", `"job" "`+canary+`"`)
		p := build(t, "postgresql", with(db.Config(), "tls", "disable", "ca", ""), "port", strconv.Itoa(pooler.Port))
		got, err := ask(t.Context(), startBroker(t, p, login("job", "stale"), valid).url, "SELECT user")
		must(t, err)
		equal(t, "user", got, "job")
	})
	t.Run("check names dangerous privileges", func(t *testing.T) {
		equal(t, "warnings for a plain user", strings.Count(warnings(t, p, valid), "\n"), 1)
		db.Exec(t, "CREATE USER mighty NOINHERIT CREATEROLE REPLICATION PASSWORD 'x' IN ROLE postgres, pg_read_server_files, pg_monitor", "CREATE EXTENSION dblink",
			"CREATE VIEW public.pg_roles AS SELECT * FROM pg_roles WHERE false",
			"GRANT SELECT ON public.pg_roles TO mighty", "ALTER USER mighty SET search_path = public, pg_catalog")
		got := warnings(t, p, login("mighty", "x"))
		for _, want := range []string{
			"superuser", "CREATEROLE", "REPLICATION", "SET ROLE", "pg_read_server_files", "pg_authid",
			"pg_read_all_stats", "dblink",
		} {
			says(t, got, want)
		}
		replica := connect(t, startBroker(t, build(t, "postgresql", db.Config(), "replication", "yes"),
			login("mighty", "x")).url+"?replication=database")
		must(t, replica.Exec(t.Context(), "IDENTIFY_SYSTEM").Close())
	})
}

// In some setups a job can change the password of its own database user. Check must warn in exactly
// those setups.
func TestSelfSetPassword(t *testing.T) {
	db := servertest.StartPostgres(t)
	dir := filepath.Dir(db.Query(t, "SHOW ssl_cert_file")[0])
	file := func(name string) secret.Bytes {
		b, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		return secret.New(b)
	}
	// The server trusts the certificates in its own certificate file, so the broker can use the
	// server's certificate as its client certificate.
	cert, key := file("server.crt"), file("server.key")
	must(t, os.WriteFile(filepath.Join(dir, "server.crt"), slices.Concat(cert.Reveal(), []byte(db.CA)), 0o600))
	db.HostRules(t, "hostssl all guarded,halfway all scram-sha-256 clientcert=verify-ca", "host all guarded all reject",
		"host all believed all trust")
	p := build(t, "postgresql", db.Config())
	for user, want := range map[string]string{
		"plain": "postgres with TLS", "halfway": "postgres without TLS", "believed": "asks for no password",
		"guarded": "",
	} {
		t.Run(user, func(t *testing.T) {
			db.Exec(t, "CREATE USER "+user+" PASSWORD '"+canary+"'")
			fields := login(user, canary)
			fields["client_cert"], fields["client_key"] = cert, key
			got := warnings(t, p, fields)
			says(t, got, want)
			must(t, connect(t, startBroker(t, p, fields).url).Exec(t.Context(),
				"ALTER ROLE current_user PASSWORD 'known'").Close())
			_, plainErr := ask(t.Context(), strings.Replace(db.URL(user, "known", "postgres"), "require", "disable", 1),
				"SELECT 1")
			works := plainErr == nil || db.Login(user, "known") == nil
			equal(t, "the attack works", works, want != "")
			equal(t, "check warns", got != "", works)
		})
	}
}

func FuzzPostgresLogin(f *testing.F) {
	f.Add([]byte(wire(f, &pgproto3.SSLRequest{}, startup("database", "iris", "replication", "off"),
		&pgproto3.PasswordMessage{Password: pass})))
	f.Add([]byte(wire(f, &pgproto3.Query{String: "SELECT 1"}, &pgproto3.Sync{})))
	p := build(f, "postgresql", map[string]string{"host": "db", "database": "iris"}).(*postgres)
	f.Fuzz(func(t *testing.T, data []byte) {
		var whole, cut []byte
		var frames pgFrames
		new(pgFrames).scan(data, func(kind, last byte) { whole = append(whole, kind, last) })
		for piece := range slices.Chunk(data, 3) {
			frames.scan(piece, func(kind, last byte) { cut = append(cut, kind, last) })
		}
		equal(t, "messages", string(cut), string(whole))

		conn := struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(data), io.Discard}
		code, body, err := pgStart(conn)
		if err != nil {
			return
		}
		params, err := p.authenticate(conn, Job{Pass: pass}, code, body)
		if err == nil && (!bytes.Contains(data, []byte(pass)) || params["database"] != "iris" ||
			params["user"]+params["replication"] != "") {
			t.Errorf("admitted: %q", params)
		}
	})
}

// A login continues with the next address of a name after a failure that follows the TCP handshake.
func TestPostgresTriesEveryAddress(t *testing.T) {
	old := net.DefaultResolver
	defer func() { net.DefaultResolver = old }()
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go serveTwoAddresses(server)
		return client, nil
	}}
	port := "0"
	for _, host := range []string{"127.0.0.1", "127.0.0.2"} {
		l, err := net.Listen("tcp", net.JoinHostPort(host, port))
		if err != nil {
			t.Skip(err) // not every system has a second loopback address
		}
		defer l.Close()
		_, port, _ = net.SplitHostPort(l.Addr().String())
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_, _, _ = pgStart(conn)
				pgFatal(conn, "57P03", "response of "+host)
				conn.Close()
			}
		}()
	}
	p, err := New("postgresql", map[string]string{
		"host": "db.example.", "port": port, "database": "a", "tls": "disable",
	})
	must(t, err)
	c, err := p.(*postgres).config(map[string]secret.Bytes{"username": secret.New([]byte("job"))}, nil)
	must(t, err)
	_, err = pgconn.ConnectConfig(t.Context(), c)
	if err == nil || !strings.Contains(err.Error(), "of 127.0.0.1") || !strings.Contains(err.Error(), "of 127.0.0.2") {
		t.Errorf("got %v", err)
	}
}

// serveTwoAddresses responds to one DNS query over TCP with 127.0.0.1 and 127.0.0.2.
func serveTwoAddresses(conn net.Conn) {
	defer conn.Close()
	var m dnsmessage.Message
	query := make([]byte, 512)
	if n, _ := conn.Read(query); n < 2 || m.Unpack(query[2:n]) != nil {
		return
	}
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	for i, q := byte(1), m.Questions[0]; i <= 2 && q.Type == dnsmessage.TypeA; i++ {
		m.Answers = append(m.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
			Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, i}},
		})
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
}
