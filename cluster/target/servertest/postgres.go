package servertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// Postgres is a PostgreSQL server for tests. TLS is optional, and passwords must use SCRAM-SHA-256.
// The server logs every statement and every connection. To use an installation other than Debian's,
// set HIZO_TEST_INITDB to the path of its initdb program.
type Postgres struct {
	server
	User, Password string // the superuser's credentials
}

var postgresTemplate = sync.OnceValues(func() (*template, error) {
	initdb, err := program("postgresql", cmp.Or(os.Getenv("HIZO_TEST_INITDB"), "initdb"), "/usr/lib/postgresql/*/bin")
	if err != nil {
		return nil, err
	}
	a, err := accountFor("postgres")
	if err != nil {
		return nil, err
	}
	return newTemplate("postgresql", a, func(t *template) error {
		t.bin, t.password = filepath.Dir(initdb), rand.Text()
		if err := a.write(in(t.dir, "password"), []byte(t.password)); err != nil {
			return err
		}
		if err := a.run(initdb, "--pgdata", in(t.dir, "data"), "--no-sync", "--no-instructions",
			"--username", "postgres",
			"--auth", "scram-sha-256", "--pwfile", in(t.dir, "password"), "--encoding", "UTF8", "--locale",
			"C"); err != nil {
			return err
		}
		return os.Remove(in(t.dir, "password"))
	})
})

// StartPostgres starts a server for one test.
func StartPostgres(t testing.TB) *Postgres {
	t.Helper()
	return startPostgres(t, nil)
}

// ServersSuite marks a PostgreSQL test as too slow for CI. The test runs only if HIZO_TEST_INITDB
// is set, and is skipped otherwise.
func ServersSuite(t testing.TB) {
	t.Helper()
	if os.Getenv("HIZO_TEST_INITDB") == "" {
		t.Skip("slow: run make e2e SUITE=servers")
	}
}

// StartStandby starts a streaming standby of the server, and waits until it has caught up. Both
// servers start from the same initial data, so the standby needs no base backup.
func (s *Postgres) StartStandby(t testing.TB) *Postgres {
	t.Helper()
	standby := startPostgres(t, s)
	standby.CatchUp(t, s)
	return standby
}

// CatchUp waits until a standby has replayed what its primary has written.
func (s *Postgres) CatchUp(t testing.TB, primary *Postgres) {
	t.Helper()
	s.Exec(t, `DO $$ BEGIN WHILE pg_last_wal_replay_lsn() < '`+primary.Query(t, `SELECT pg_current_wal_flush_lsn()`)[0]+
		`' LOOP PERFORM pg_sleep(0.01); END LOOP; END $$`)
}

// HostRules prepends lines to pg_hba.conf, and restarts the server.
func (s *Postgres) HostRules(t testing.TB, lines ...string) {
	t.Helper()
	path := in(s.process.dir, "data/pg_hba.conf")
	text, err := os.ReadFile(path)
	must(t, err)
	must(t, os.WriteFile(path, append([]byte(strings.Join(lines, "\n")+"\n"), text...), 0o600))
	s.Stop(t)
	s.Start(t)
}

func startPostgres(t testing.TB, primary *Postgres) *Postgres {
	t.Helper()
	tpl, err := postgresTemplate()
	must(t, err)
	s := &Postgres{User: "postgres", Password: tpl.password}
	inner, err := tpl.launch("postgresql", "INT", func(dir string, port int) []string {
		var follows string
		if primary != nil {
			follows = primary.URL(s.User, s.Password, "postgres")
			must(t, tpl.write(in(dir, "data/standby.signal"), nil))
		}
		return []string{
			in(tpl.bin, "postgres"), "-D", in(dir, "data"), "-p", strconv.Itoa(port),
			"-c", "listen_addresses=" + Host, "-c", "unix_socket_directories=" + dir,
			"-c", "fsync=off", "-c", "full_page_writes=off", "-c", "ssl_ca_file=" + in(dir, "server.crt"),
			"-c", "primary_conninfo=" + follows, "-c", "wal_keep_size=64MB", "-c", "wal_retrieve_retry_interval=200ms",
			"-c", "shared_buffers=16MB", "-c", "autovacuum=off",
			"-c", "ssl=on", "-c", "ssl_cert_file=" + in(dir, "server.crt"), "-c",
			"ssl_key_file=" + in(dir, "server.key"),
			"-c", "log_statement=all", "-c", "log_connections=on", "-c", "log_min_duration_statement=0",
			"-c", "log_parameter_max_length=-1", "-c", "log_parameter_max_length_on_error=-1",
			"-c", "log_line_prefix=%t [%p] %u@%d %a ",
		}
	}, func(port int) error {
		return s.with(port, "postgres", func(context.Context, *pgconn.PgConn) error { return nil })
	})
	must(t, err)
	s.server = *inner
	s.closeAfter(t)
	return s
}

// Config returns the options with which a target connects to the server, over TLS.
func (s *Postgres) Config() map[string]string {
	return map[string]string{
		"host": Host, "port": strconv.Itoa(s.Port), "database": "postgres", "tls": "verify-full", "ca": s.CA,
	}
}

// URL returns a connection string for a user. The connection uses TLS, but does not verify the
// server's certificate.
func (s *Postgres) URL(user, password, database string) string {
	return postgresURL(s.Port, user, password, database)
}

func postgresURL(port int, user, password, database string) string {
	u := url.URL{
		Scheme: "postgres", User: url.UserPassword(user, password), Host: Host + ":" + strconv.Itoa(port),
		Path: "/" + database, RawQuery: "sslmode=require&connect_timeout=5",
	}
	return u.String()
}

// Exec runs statements as the superuser.
func (s *Postgres) Exec(t testing.TB, statements ...string) {
	t.Helper()
	err := s.with(s.Port, "postgres", func(ctx context.Context, c *pgconn.PgConn) error {
		for _, sql := range statements {
			if err := c.Exec(ctx, sql).Close(); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Version returns the server's major version.
func (s *Postgres) Version(t testing.TB) int {
	t.Helper()
	text, err := os.ReadFile(in(s.process.dir, "data/PG_VERSION"))
	must(t, err)
	version, err := strconv.Atoi(strings.TrimSpace(string(text)))
	must(t, err)
	return version
}

// CreateRotator creates an administrator role for rotations, by running the SQL from Hizo's
// documentation.
func (s *Postgres) CreateRotator(t testing.TB, name, password string) {
	t.Helper()
	s.execDocumented(t, "docs/reference/rotation-targets.md", `CREATE ROLE rotator`, "rotator", name, "…", password)
}

// AllowRotation allows an administrator to change the given existing roles, by running the SQL from
// Hizo's documentation.
func (s *Postgres) AllowRotation(t testing.TB, admin string, roles ...string) {
	t.Helper()
	if s.Version(t) >= 16 {
		s.execDocumented(t, "docs/reference/rotation-targets.md", `GRANT train_a, train_b TO rotator`,
			"rotator", admin, "train_a, train_b", strings.Join(roles, ", "))
	}
}

// CreateLeaseAdmins creates administrator roles for leases, by running the SQL from Hizo's
// documentation. The administrators act as the group role hizo_leases, which is allowed to grant
// the "readers" role.
func (s *Postgres) CreateLeaseAdmins(t testing.TB, password string, names ...string) {
	t.Helper()
	s.Exec(t, `CREATE ROLE readers`)
	from := `CREATE ROLE hizo_leases`
	for _, name := range names {
		s.execDocumented(t, "docs/guides/dynamic-credentials.md", from, "hizo_admin", name, "$ADMIN_PASSWORD", password)
		from = `CREATE ROLE hizo_admin`
	}
}

// execDocumented runs SQL from a documentation page. The SQL begins at the line that starts with
// `from`, and ends at the next SQL comment or at the end of the code block. `replace` lists old,
// new pairs that substitute names and passwords.
func (s *Postgres) execDocumented(t testing.TB, page, from string, replace ...string) {
	t.Helper()
	text, err := os.ReadFile(in(repositoryRoot(), page))
	must(t, err)
	m := regexp.MustCompile(`(?ms)^(` + regexp.QuoteMeta(from) + ".*?)^(EOF|```|--)").FindSubmatch(text)
	if m == nil {
		t.Fatalf("%s does not contain %q", page, from)
	}
	// Keep the passwords out of the server's log, which tests search for leaks.
	s.Exec(t, `SET log_statement = 'none'; SET log_min_duration_statement = -1`,
		strings.NewReplacer(replace...).Replace(string(m[1])))
}

// repositoryRoot returns the root of the repository: the closest ancestor of the working directory
// that contains docs/index.md.
func repositoryRoot() string {
	dir, _ := os.Getwd()
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(in(dir, "docs/index.md")); err == nil {
			break
		}
	}
	return dir
}

// Query runs a query as the superuser, and returns the first column of each row as text.
func (s *Postgres) Query(t testing.TB, sql string, args ...string) []string {
	t.Helper()
	var all []string
	var values [][]byte
	for _, a := range args {
		values = append(values, []byte(a))
	}
	err := s.with(s.Port, "postgres", func(ctx context.Context, c *pgconn.PgConn) error {
		response := c.ExecParams(ctx, sql, values, nil, nil, nil).Read()
		for _, row := range response.Rows {
			all = append(all, string(row[0]))
		}
		return response.Err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// Login returns nil if the server accepts the login, and otherwise its error.
func (s *Postgres) Login(user, password string) error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	c, err := pgconn.Connect(ctx, s.URL(user, password, "postgres"))
	if err != nil {
		return err
	}
	return c.Close(ctx)
}

func (s *Postgres) with(port int, database string, f func(context.Context, *pgconn.PgConn) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	c, err := pgconn.Connect(ctx, postgresURL(port, s.User, s.Password, database))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // the response has been read, so a close error is harmless
	return f(ctx, c)
}
