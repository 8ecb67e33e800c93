package servertest

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"database/sql"
	"errors"
	"fmt"
	"math/big"
	"os"
	"strconv"
	"sync"
	"testing"

	"github.com/go-sql-driver/mysql"
)

// MySQL is a MySQL server. It is used like MariaDB, except for replication.
type MySQL struct{ MariaDB }

// suiteProgram returns the path of a program that an end-to-end suite installs. The environment
// variable names the program's directory. If it is not set, the test is skipped.
func suiteProgram(t testing.TB, suite, variable, name string) string {
	t.Helper()
	if os.Getenv(variable) == "" {
		t.Skipf("needs %s: run make e2e SUITE=%s", name, suite)
	}
	return in(os.Getenv(variable), name)
}

// currentAccount returns the OS user that runs the test. Programs found by suiteProgram run as this
// user, because other users might be unable to read them.
func currentAccount() account { return account{os.Getuid(), os.Getgid()} }

var mysqlTemplate struct {
	sync.Once
	*template
	err error
}

// mysqldCommand returns the command line for a small server in dir. The same command line is used
// to initialize the server and to start it.
func mysqldCommand(bin, dir string, args ...string) []string {
	return append([]string{
		bin, "--no-defaults", "--user=" + strconv.Itoa(os.Getuid()), "--datadir=" + in(dir, "data"), "--tmpdir=" + dir,
		"--innodb-buffer-pool-size=16M", "--innodb-redo-log-capacity=8M", "--innodb-log-buffer-size=1M",
		"--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=OFF", "--innodb-use-native-aio=0",
		"--sync-binlog=0", "--ssl-cert=" + in(dir, "server.crt"), "--ssl-key=" + in(dir, "server.key"),
	}, args...)
}

// StartMySQL starts a MySQL server for one test, using the mysqld program in the directory
// $HIZO_TEST_MYSQL. The server has GTIDs enabled and a random server ID.
func StartMySQL(t testing.TB) *MySQL {
	t.Helper()
	bin := suiteProgram(t, "mysql", "HIZO_TEST_MYSQL", "mysqld")
	mysqlTemplate.Do(func() {
		mysqlTemplate.template, mysqlTemplate.err = newTemplate("mysql", currentAccount(), func(t *template) error {
			t.password = rand.Text()
			first := "CREATE USER admin IDENTIFIED BY '" + t.password + "';\n" +
				"GRANT ALL ON *.* TO admin WITH GRANT OPTION;\nDROP USER root@localhost;\n"
			if err := t.write(in(t.dir, "first.sql"), []byte(first)); err != nil {
				return err
			}
			command := mysqldCommand(bin, t.dir, "--initialize-insecure", "--init-file="+in(t.dir, "first.sql"))
			// Remove auto.cnf, which holds the server's UUID. Each server that is copied from this
			// template needs its own UUID.
			return errors.Join(t.run(bin, command[1:]...), os.Remove(in(t.dir, "data/auto.cnf")))
		})
	})
	must(t, mysqlTemplate.err)
	s := &MySQL{MariaDB{User: "admin", Password: mysqlTemplate.password}}
	inner, err := mysqlTemplate.launch("mysql", "TERM", func(dir string, port int) []string {
		return mysqldCommand(bin, dir, "--socket="+in(dir, "socket"), "--pid-file="+in(dir, "pid"),
			"--bind-address="+Host, "--port="+strconv.Itoa(port), "--mysqlx=OFF", "--skip-name-resolve",
			"--general-log=1", "--general-log-file="+in(dir, "general.log"), "--log-raw",
			"--gtid-mode=ON", "--enforce-gtid-consistency", "--server-id="+strconv.Itoa(port),
			"--loose-mysql-native-password=ON") // MySQL 9 no longer has that plugin
	}, func(port int) error {
		return s.with(port, func(ctx context.Context, db *sql.DB) error { return db.PingContext(ctx) })
	})
	must(t, err)
	s.server = *inner
	s.logs = []string{"general.log"}
	s.closeAfter(t)
	return s
}

// Follow makes s a replica of primary, and waits until it has caught up.
func (s *MySQL) Follow(t testing.TB, primary *MySQL) {
	t.Helper()
	s.Exec(t, "STOP REPLICA", fmt.Sprintf("CHANGE REPLICATION SOURCE TO SOURCE_HOST = '%s', SOURCE_PORT = %d, "+
		"SOURCE_USER = '%s', SOURCE_PASSWORD = '%s', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1, SOURCE_CONNECT_RETRY = 1",
		Host, primary.Port, s.User, s.Password), "START REPLICA")
	s.CatchUp(t, primary)
}

// CatchUp waits until a replica has all changes of its primary.
func (s *MySQL) CatchUp(t testing.TB, primary *MySQL) {
	t.Helper()
	position := primary.Query(t, "SELECT @@global.gtid_executed")[0]
	if s.Query(t, "SELECT WAIT_FOR_EXECUTED_GTID_SET(?, 30)", position)[0] != "0" {
		t.Fatalf("the replica does not catch up:\n%s", s.process.tail())
	}
}

// LoginCached logs in like a client that has neither TLS nor the server's RSA key. That succeeds
// only if the password is in the cache of caching_sha2_password.
func (s *MySQL) LoginCached(user, password string) error {
	// Give the driver a dummy RSA key. Without a key, the driver would request the real one from
	// the server.
	modulus := new(big.Int).Lsh(big.NewInt(1), 2048)
	mysql.RegisterServerPubKey("useless", &rsa.PublicKey{N: modulus.Sub(modulus, big.NewInt(1)), E: 65537})
	c := mysql.NewConfig()
	c.Net, c.Addr, c.User, c.Passwd, c.ServerPubKey = "tcp", Host+":"+strconv.Itoa(s.Port), user, password, "useless"
	connector, err := mysql.NewConnector(c)
	if err != nil {
		return err
	}
	db := sql.OpenDB(connector)
	return errors.Join(db.Ping(), db.Close())
}
