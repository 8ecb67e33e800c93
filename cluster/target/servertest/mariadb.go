package servertest

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"errors"
	"io"
	"log"
	"strconv"
	"sync"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/hizo/hizo/crypto/testenv"
)

// MariaDB is a MariaDB server. It accepts connections with and without TLS, and logs every
// statement.
type MariaDB struct {
	server
	User, Password string // an administrator's credentials
}

var mariadbTemplate = sync.OnceValues(func() (*template, error) {
	daemon, err := program("mariadb-server", "mariadbd", "/usr/sbin", "/usr/libexec")
	if err != nil {
		return nil, err
	}
	install, err := program("mariadb-server", "mariadb-install-db", "/usr/bin")
	if err != nil {
		return nil, err
	}
	a, err := accountFor("mysql")
	if err != nil {
		return nil, err
	}
	return newTemplate("mariadb", a, func(t *template) error {
		t.bin, t.password = daemon, rand.Text()
		// The server runs this script at every start, so it must be idempotent. The script creates
		// the administrator, and drops the default users, which have no password.
		first := "SET SESSION sql_log_bin = 0, wsrep_on = 0;\n" +
			"CREATE OR REPLACE USER 'admin'@'%' IDENTIFIED BY '" + t.password + "';\n" +
			"GRANT ALL ON *.* TO 'admin'@'%' WITH GRANT OPTION;\n" +
			"DROP USER IF EXISTS root@localhost, root@'127.0.0.1', root@'::1', ''@localhost;\n"
		if err := a.write(in(t.dir, "first.sql"), []byte(first)); err != nil {
			return err
		}
		return a.run(install, "--no-defaults", "--datadir="+in(t.dir, "data"), "--tmpdir="+t.dir,
			"--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve",
			"--innodb-log-file-size=4M")
	})
})

// StartMariaDB starts a server for one test. args are further arguments of mariadbd.
func StartMariaDB(t testing.TB, args ...string) *MariaDB {
	t.Helper()
	testenv.Integration(t, "mariadb-server")
	tpl, err := mariadbTemplate()
	must(t, err)
	s := &MariaDB{User: "admin", Password: tpl.password}
	inner, err := tpl.launch("mariadb", "TERM", func(dir string, port int) []string {
		return append([]string{
			tpl.bin, "--no-defaults", "--datadir=" + in(dir, "data"), "--socket=" + in(dir, "socket"),
			"--tmpdir=" + dir, "--pid-file=" + in(dir, "pid"), "--bind-address=" + Host, "--port=" + strconv.Itoa(port),
			"--init-file=" + in(dir, "first.sql"), "--skip-name-resolve",
			"--general-log=1", "--general-log-file=" + in(dir, "general.log"),
			"--ssl-cert=" + in(dir, "server.crt"), "--ssl-key=" + in(dir, "server.key"),
			"--innodb-buffer-pool-size=16M", "--innodb-log-file-size=4M", "--innodb-flush-log-at-trx-commit=0",
			"--innodb-doublewrite=0", "--innodb-use-native-aio=0", "--max-connections=50", "--thread-cache-size=0",
			"--aria-pagecache-buffer-size=8M", "--key-buffer-size=1M", "--performance-schema=0",
		}, args...)
	}, func(port int) error {
		return s.with(port, func(ctx context.Context, db *sql.DB) error {
			// Query a table, because a Galera node accepts connections before it can serve queries.
			_, err := db.ExecContext(ctx, "SELECT 1 FROM mysql.global_priv")
			return err
		})
	})
	must(t, err)
	s.server = *inner
	s.logs = []string{"general.log"}
	s.closeAfter(t)
	return s
}

// Config returns the options with which a target connects to the server, over TLS.
func (s *MariaDB) Config() map[string]string {
	return map[string]string{"host": Host, "port": strconv.Itoa(s.Port), "tls": "verify-full", "ca": s.CA}
}

// Exec runs statements as the administrator.
func (s *MariaDB) Exec(t testing.TB, statements ...string) {
	t.Helper()
	err := s.with(s.Port, func(ctx context.Context, db *sql.DB) error {
		for _, statement := range statements {
			if _, err := db.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Query runs a query as the administrator, and returns the first column as text.
func (s *MariaDB) Query(t testing.TB, query string, args ...any) []string {
	t.Helper()
	var all []string
	err := s.with(s.Port, func(ctx context.Context, db *sql.DB) error {
		rows, err := db.QueryContext(ctx, query, args...)
		if err != nil {
			return err
		}
		defer func() { _ = rows.Close() }() // rows.Err reports errors
		for rows.Next() {
			var one string
			if err := rows.Scan(&one); err != nil {
				return err
			}
			all = append(all, one)
		}
		return rows.Err()
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// Login returns nil if the server accepts the login, and otherwise its error.
func (s *MariaDB) Login(user, password string) error {
	return s.Try(user, password, func(ctx context.Context, db *sql.DB) error { return db.PingContext(ctx) })
}

// Try calls f with a connection pool that logs in as the given user.
func (s *MariaDB) Try(user, password string, f func(context.Context, *sql.DB) error) error {
	db, err := s.open(s.Port, user, password)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	err = f(ctx, db)
	for tries := 0; errors.Is(err, mysql.ErrMalformPkt) && tries < 3; tries++ {
		err = f(ctx, db) // retry, because a driver bug makes one in 256 ed25519 logins fail
	}
	return errors.Join(err, db.Close())
}

// Hold logs in and keeps the session open. The returned function returns an error if the session no
// longer works.
func (s *MariaDB) Hold(t testing.TB, user, password string) func() error {
	t.Helper()
	db, err := s.open(s.Port, user, password)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = conn.Close(), db.Close() }) // the server may have closed the connection already
	return func() error { return conn.PingContext(t.Context()) }
}

func (s *MariaDB) with(port int, f func(context.Context, *sql.DB) error) error {
	db, err := s.open(port, s.User, s.Password)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	return errors.Join(f(ctx, db), db.Close())
}

func (s *MariaDB) open(port int, user, password string) (*sql.DB, error) {
	c := mysql.NewConfig()
	c.Net, c.Addr, c.User, c.Passwd = "tcp", Host+":"+strconv.Itoa(port), user, password
	c.Logger = log.New(io.Discard, "", 0)
	if s.CA != "" {
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM([]byte(s.CA))
		c.TLS = &tls.Config{RootCAs: pool, ServerName: Name}
	}
	connector, err := mysql.NewConnector(c)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(1) // a single connection, so that SET SESSION applies to later statements
	return db, nil
}
