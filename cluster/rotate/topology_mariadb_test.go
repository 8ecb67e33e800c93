package rotate_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/servertest"
)

// myGroup is a group of two MariaDB servers, a and b. Server a is the primary when a test begins.
type myGroup struct {
	*group[*servertest.MariaDB]
	a, b   *servertest.MariaDB
	galera bool
}

// newMyGroup creates new accounts. The administrator has the privileges that docs/reference/rotation-targets.md lists.
func newMyGroup(t *testing.T, servers []*servertest.MariaDB, galera bool) myGroup {
	g := myGroup{newGroup(t, mariadb.New(), servers), servers[0], servers[1], galera}
	g.exec("CREATE USER $user IDENTIFIED BY 'first', $user_b IDENTIFIED BY 'other', $rotator IDENTIFIED BY 'first'",
		"GRANT CREATE USER, CONNECTION ADMIN, SLAVE MONITOR ON *.* TO $rotator",
		"GRANT SELECT ON mysql.global_priv TO $rotator")
	return g
}

// exec runs statements on server a, and waits until server b has replicated them.
func (g myGroup) exec(statements ...string) {
	g.t.Helper()
	for i, s := range statements {
		statements[i] = strings.NewReplacer("$user", g.user, "$rotator", g.rotator).Replace(s)
	}
	g.a.Exec(g.t, statements...)
	if g.galera {
		g.b.Exec(g.t, "SET SESSION wsrep_sync_wait = 1", "SELECT 1 FROM mysql.global_priv")
	} else {
		g.b.CatchUp(g.t, g.a)
	}
}

func (g myGroup) alternating() {
	g.options["mode"], g.options["accounts"] = "alternating", g.user+","+g.user+"_b"
}

// failOver stops server a and promotes server b. The returned function restarts server a as a
// replica of b.
func (g myGroup) failOver() (rejoin func()) {
	g.stop(g.a)
	g.b.Follow(g.t, g.b)
	g.b.Exec(g.t, "RESET MASTER")
	return func() {
		g.startAll()
		g.a.Exec(g.t, "RESET MASTER")
		g.a.FollowFrom(g.t, g.b, "")
	}
}

// byHash simulates the login of a job on a remote host, by comparing the password with the stored
// hashes.
func (g myGroup) byHash(v target.Value) (errs []error) {
	for _, s := range g.servers {
		var err error
		if s.Query(g.t, "SELECT User FROM mysql.global_priv WHERE User = ? AND INSTR(Priv, PASSWORD(?))", g.user,
			password(v)) == nil {
			err = errors.New("the account does not have this password")
		}
		errs = append(errs, err)
	}
	return errs
}

// myReplica starts a MariaDB primary and a replica. The returned function runs a subtest against
// them.
func myReplica(t *testing.T) (try func(name string, test func(*testing.T, myGroup))) {
	var all []*servertest.MariaDB
	for id := range 2 {
		all = append(all, servertest.StartMariaDB(t, "--log-bin=binlog", "--log-slave-updates",
			fmt.Sprint("--server-id=", id+1)))
	}
	return func(name string, test func(*testing.T, myGroup)) {
		t.Run(name, func(t *testing.T) {
			for _, s := range all {
				s.Exec(t, "STOP SLAVE",
					"SET GLOBAL replicate_do_db = '', GLOBAL read_only = 0, GLOBAL max_password_errors = DEFAULT")
				s.Follow(t, all[0])
			}
			test(t, newMyGroup(t, all, false))
		})
	}
}

func TestTopologyMariaDB(t *testing.T) {
	try := myReplica(t)
	try("the primary is found", func(t *testing.T, g myGroup) {
		g.finds(target.Warning, "verify_at")
		g.name("host", g.b, g.a)
		position := g.a.Position(t)
		g.finds(target.Passed, fmt.Sprintf("primary %s:%d", servertest.Host, g.a.Port))
		if g.a.Position(t) != position {
			t.Error("the dry run has changed something")
		}
		g.run(t)
	})
	try("host is a replica", func(t *testing.T, g myGroup) {
		g.options = g.b.Config()
		g.rejected("is a replica")
	})
	try("host is a replica that has lost its primary, or is stopped", func(t *testing.T, g myGroup) {
		g.options = g.b.Config()
		g.b.Exec(t, "STOP SLAVE")
		g.rejected("is a replica")
		g.b.Exec(t, "SET SESSION sql_log_bin = 0", "REVOKE SLAVE MONITOR ON *.* FROM "+g.rotator)
		g.stageFails("SLAVE MONITOR")
		g.b.Exec(t, "START SLAVE SQL_THREAD")
		g.stageFails("is a replica")
		g.options["replica"] = "yes"
		g.finds(target.Passed, "primary")
	})
	try("the account is at its connection limit", func(t *testing.T, g myGroup) {
		g.exec("ALTER USER $user WITH MAX_USER_CONNECTIONS 1")
		g.a.Hold(t, g.user, "first")
		g.finds(target.Warning, "max_user_connections")
		g.login = func(v target.Value) []error {
			err := g.a.Login(g.user, password(v))
			if errors.Is(err, &mysql.MySQLError{Number: 1226}) { // 1226 is the connection limit; a wrong password would get 1045
				err = nil
			}
			return []error{err}
		}
		g.run(t)
	})
	for reason, statement := range map[string]string{
		"host part": "RENAME USER $user TO $user@'10.%'", "client certificate": "ALTER USER $user REQUIRE X509",
	} {
		try("the node is shut out: "+reason, func(t *testing.T, g myGroup) {
			g.exec(statement)
			g.options["user_host"], g.login = g.a.Query(t, "SELECT Host FROM mysql.global_priv WHERE User = ?",
				g.user)[0], g.byHash
			g.stageFails(reason)
			g.rejected(reason)
			g.name("verify_at", g.b)
			g.options["verify"], g.rejection = "no", ""
			g.run(t)
		})
	}
	try("no permission to change accounts", func(_ *testing.T, g myGroup) {
		g.exec("REVOKE CREATE USER ON *.* FROM $rotator")
		g.rejected("needs CREATE USER")
	})
	try("no permission to read accounts", func(_ *testing.T, g myGroup) {
		g.exec("REVOKE SELECT ON mysql.global_priv FROM $rotator")
		g.rejected("SELECT on mysql.global_priv")
	})
	try("the administrator's account", func(_ *testing.T, g myGroup) {
		g.servers = g.servers[:1]
		g.ownAccount()
	})
	try("reset", func(_ *testing.T, g myGroup) {
		g.name("verify_at", g.b)
		g.resets()
	})
	try("reasons are told apart", func(t *testing.T, g myGroup) {
		g.exec("GRANT REPLICATION SLAVE ON *.* TO $user")
		g.finds(target.Warning, "MASTER_PASSWORD")
		g.exec("ALTER USER $user ACCOUNT LOCK")
		g.stageFails("ACCOUNT UNLOCK")
		g.b.Follow(t, g.b)
		g.name("host", g.a, g.b)
		g.stageFails("look like a primary")
		g.a.Exec(t, "SET GLOBAL read_only = 1")
		g.name("host", g.a)
		g.stageFails("read_only")
	})
	try("a stale job has blocked the account", func(t *testing.T, g myGroup) {
		g.exec("SET GLOBAL max_password_errors = 1")
		_ = g.a.Login(g.user, "stale")
		g.finds(target.Warning, "mode=alternating")
		g.finds(target.Warning, "error 4150")
		g.name("verify_at", g.b)
		g.rotate(g.attempt())
	})
	try("alternating accounts", func(t *testing.T, g myGroup) {
		g.alternating()
		g.name("verify_at", g.b)
		g.finds(target.Unchecked, "SELECT on mysql.*")
		g.exec("GRANT SELECT ON mysql.* TO $rotator", "GRANT SELECT ON iris.* TO $user, $user_b")
		g.finds(target.Passed, "the same privileges")
		g.exec("GRANT INSERT ON iris.* TO $user", "CREATE ROLE reader", "GRANT reader TO $user",
			"ALTER USER $user_b WITH MAX_STATEMENT_TIME 60")
		g.finds(target.Warning, "differ in max_statement_time, roles, privileges on databases:")
		g.run(t)
	})
	try("lease", myLease)
}

// myLease checks that revoking a lease also terminates the leased user's sessions on the second
// server, g.b.
func myLease(t *testing.T, g myGroup) {
	g.name("verify_at", g.b)
	users := mariadb.NewUsers()
	u := g.lease(users)
	works := g.b.Hold(t, u.Name, "first")
	g.drops(users, u, nil)
	if works() == nil {
		t.Error("a session has outlived its lease")
	}
}

func TestTopologyMariaDBTrouble(t *testing.T) {
	long(t)
	try := myReplica(t)
	for i, at := range callPoints {
		try("the primary stops "+at, func(t *testing.T, g myGroup) {
			g.name("host", g.b, g.a)
			g.at, g.trouble, g.repair = at, func() { g.stop(g.a) }, g.startAll
			g.run(t)
		})
		try("fail-over "+at, func(t *testing.T, g myGroup) {
			if i%2 == 1 {
				g.alternating()
			}
			g.name("host", g.a, g.b)
			var rejoin func()
			g.at, g.trouble, g.repair = at, func() { rejoin = g.failOver() }, func() { rejoin() }
			g.run(t)
		})
	}
	for _, at := range []string{"before apply", "before retire"} {
		try("a replica lags "+at, func(t *testing.T, g myGroup) {
			g.name("verify_at", g.b)
			// While the rotation waits for the replica, its logins there fail. Those failures must
			// not cause the server to block the account.
			g.b.Exec(t, "SET GLOBAL max_password_errors = 2")
			g.at, g.trouble, g.repair = at, func() {
				g.b.Exec(t, "STOP SLAVE SQL_THREAD")
			}, func() { g.b.Exec(t, "START SLAVE") }
			g.run(t)
		})
	}
	try("a fail-over loses the new password", func(t *testing.T, g myGroup) {
		g.name("host", g.a, g.b)
		g.b.Exec(t, "STOP SLAVE")
		g.at, g.trouble = "before verify", func() { g.failOver() }
		g.run(t)
	})
	try("a replica has a filter", func(t *testing.T, g myGroup) {
		g.name("verify_at", g.b)
		g.b.Exec(t, "STOP SLAVE", "SET GLOBAL replicate_do_db = 'iris'", "START SLAVE")
		g.rejection = "replicate_do_db"
		g.finds(target.Warning, g.rejection)
		g.run(t)
	})
	try("leases that only the former primary has", func(t *testing.T, g myGroup) {
		g.name("host", g.a, g.b)
		g.options["revocation"] = "REVOKE ALL PRIVILEGES, GRANT OPTION FROM {{name}}"
		g.b.Exec(t, "STOP SLAVE")
		users := mariadb.NewUsers()
		one, two := g.lease(users), g.lease(users)
		rejoin := g.failOver()
		later := g.lease(users)
		g.drops(users, one, target.ErrPartial)
		g.startAll()
		g.drops(users, one, nil)
		rejoin()
		g.drops(users, two, nil)
		g.drops(users, later, nil)
	})
}

func TestTopologyGalera(t *testing.T) {
	long(t)
	all := servertest.StartGalera(t)
	t.Run("lease", func(t *testing.T) { myLease(t, newMyGroup(t, all, true)) })
	t.Run("alternating", func(t *testing.T) {
		g := newMyGroup(t, all, true)
		g.finds(target.Warning, "there are 2 servers")
		g.alternating()
		g.name("host", g.a, g.b)
		g.finds(target.Passed, "primary")
		g.run(t)
	})
	t.Run("the node that took the change stops", func(t *testing.T) {
		g := newMyGroup(t, all, true)
		g.name("host", g.b, g.a)
		g.at, g.trouble, g.repair = "before verify", func() { g.stop(g.b) }, func() { g.startAll(); g.exec() }
		g.run(t)
	})
}
