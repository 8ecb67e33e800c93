package rotate_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// These tests run with `make e2e SUITE=mysql`. The MySQL behavior described in their comments was
// observed with versions 8.4.2 and 9.6.0. Quoted titles are sections of the MySQL Reference Manual.

// mysqlGroup is a MySQL primary and its replicas, if any.
type mysqlGroup struct {
	*group[*servertest.MySQL]
	db *servertest.MySQL // the primary
}

// newMySQLGroup creates the accounts $user and $user_b. It also creates the administrator $rotator,
// by running the SQL statements in docs/reference/rotation-targets.md. The statements that only
// dynamic users need are run only if `leases` is true.
func newMySQLGroup(t *testing.T, leases bool, servers ...*servertest.MySQL) mysqlGroup {
	g := mysqlGroup{newGroup(t, mariadb.NewMySQL(), servers), servers[0]}
	page, err := os.ReadFile("../../docs/reference/rotation-targets.md")
	g.must(err)
	statements := []string{"CREATE USER $user IDENTIFIED BY 'first', $user_b IDENTIFIED BY 'other'"}
	for line := range strings.Lines(string(regexp.MustCompile("(?s)\n## MySQL\n.*?```sql\n(.*?)```").FindSubmatch(page)[1])) {
		if statement, comment, _ := strings.Cut(line, ";"); leases || !strings.Contains(comment, "dynamic") {
			statements = append(statements, strings.NewReplacer("rotator", "$rotator", "…", "first").Replace(statement))
		}
	}
	if leases {
		statements = append(statements, "GRANT ALL ON iris.* TO $rotator WITH GRANT OPTION")
		g.options["creation"] = "GRANT ALL ON iris.* TO {{name}}; ALTER USER {{name}} WITH MAX_USER_CONNECTIONS 5"
	}
	g.exec(statements...)
	return g
}

// exec runs statements at the primary, and waits for the replicas.
func (g mysqlGroup) exec(statements ...string) {
	g.t.Helper()
	for i, s := range statements {
		statements[i] = strings.NewReplacer("$user", g.user, "$rotator", g.rotator).Replace(s)
	}
	g.db.Exec(g.t, append([]string{"SET SESSION sql_log_off = 1"}, statements...)...)
	for _, replica := range g.servers[1:] {
		replica.CatchUp(g.t, g.db)
	}
}

func (g mysqlGroup) alternating() {
	g.options["mode"], g.options["accounts"] = "alternating", g.user+","+g.user+"_b"
}

// staged returns a new target.Attempt for which Stage has already generated the new value.
func (g mysqlGroup) staged() target.Attempt {
	g.t.Helper()
	a := g.attempt()
	a.ID = uuid.Must(uuid.NewV7())
	g.must(targettest.DryRunAndStage(g.t, g.target, &a, ""))
	return a
}

// as runs a statement as a user whose password is "first".
func (g mysqlGroup) as(user, statement string) error {
	return g.db.Try(user, "first", func(ctx context.Context, db *sql.DB) error {
		_, err := db.ExecContext(ctx, strings.ReplaceAll(statement, "$user", g.user))
		return err
	})
}

// fails checks that err is the server's error with the given number.
func (g mysqlGroup) fails(number uint16, err error) {
	g.t.Helper()
	if !errors.Is(err, &mysql.MySQLError{Number: number}) {
		g.t.Fatalf("got %v, want error %d", err, number)
	}
}

func (g mysqlGroup) says(text string, err error) {
	g.t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		g.t.Errorf("got %v, want %q", err, text)
	}
}

func mysqlServer(db *servertest.MySQL) targettest.Server {
	return targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log}
}

func TestMySQLConformance(t *testing.T) {
	db := servertest.StartMySQL(t)
	for _, mode := range []string{"dual", "alternating"} {
		t.Run(mode, func(t *testing.T) {
			targettest.Target(t, func(t *testing.T) targettest.Subject {
				g, stride := newMySQLGroup(t, false, db), 4
				if mode == "dual" {
					name := targettest.HostileName()
					g.exec("RENAME USER $user TO `" + name + "`")
					g.first, stride = loginOf(name, "first"), 1
				} else {
					g.alternating()
				}
				return targettest.Subject{
					Kind: "mysql", Target: g.target, Config: g.options, Admin: g.admin, First: g.first,
					Login:  func(v target.Value) error { return errors.Join(g.login(v)...) },
					Server: mysqlServer(db), Overlap: true, External: true, Stride: stride,
				}
			})
		})
	}
	t.Run("leader killed", apiService{
		kind: "mysql", account: func(t *testing.T) topology { return newMySQLGroup(t, false, db).topology },
	}.leaderKilled)
	t.Run("leases", func(t *testing.T) {
		db.Exec(t, "CREATE DATABASE iris", "CREATE TABLE iris.measurements (sepal INT)")
		targettest.Users(t, func(t *testing.T) targettest.UsersSubject {
			g := newMySQLGroup(t, true, db)
			return targettest.UsersSubject{
				Kind: "mysql", Users: mariadb.NewMySQLUsers(), Admin: g.admin, Config: g.options,
				Server: mysqlServer(db), Login: db.Login, Hold: db.Hold, Renews: true,
				Use: func(name, password string) error {
					return db.Try(name, password, func(ctx context.Context, c *sql.DB) error {
						_, err := c.ExecContext(ctx, "SELECT sepal FROM iris.measurements")
						return err
					})
				},
				Known: func(t testing.TB, name string) bool {
					return db.Query(t, "SELECT User FROM mysql.user WHERE User = ?", name) != nil
				},
			}
		})
	})
}

func TestMySQLRotation(t *testing.T) {
	db := servertest.StartMySQL(t)
	try := func(name string, test func(*testing.T, mysqlGroup)) {
		t.Run(name, func(t *testing.T) { test(t, newMySQLGroup(t, false, db)) })
	}
	// The mariadb target uses the variable max_statement_time. MySQL does not have that variable,
	// and returns error 1193.
	try("the target mariadb names the target mysql", func(t *testing.T, g mysqlGroup) {
		g.target = mariadb.New()
		g.rejected("is MySQL: use --target mysql")
		g.says("--kind mysql", mariadb.NewUsers().Create(t.Context(),
			target.User{Name: "u", Password: g.first["password"], Config: g.options, Admin: g.admin}))
	})
	// RETAIN CURRENT PASSWORD and DISCARD OLD PASSWORD leave sessions open (MySQL manual, "Dual
	// Password Support").
	try("sessions stay", func(t *testing.T, g mysqlGroup) {
		works := db.Hold(t, g.user, "first")
		g.finds(target.Passed, "may change accounts")
		g.run(t)
		g.must(works())
	})
	// A second RETAIN CURRENT PASSWORD replaces the secondary password (MySQL manual, "Dual
	// Password Support").
	try("repeated and delayed calls push no password out", func(t *testing.T, g mysqlGroup) {
		const retain = "ALTER USER $user_b IDENTIFIED BY 'next' RETAIN CURRENT PASSWORD"
		g.exec(retain, retain)
		g.fails(1045, db.Login(g.user+"_b", "other"))

		g.exec(`ALTER USER $user COMMENT 'of the ML team'`)
		ctx, abandoned, a := t.Context(), g.staged(), g.staged()
		g.must(g.target.Apply(ctx, abandoned), g.target.Fence(ctx, abandoned))
		g.must(g.target.Apply(ctx, a), g.target.Apply(ctx, a))
		for _, abandoned.Reset = range []bool{false, true} {
			g.says("a later attempt", g.target.Apply(ctx, abandoned))
		}
		g.must(append(g.login(a.Old), g.login(a.New)...)...)
		got := db.Query(t, "SELECT ATTRIBUTE FROM information_schema.USER_ATTRIBUTES WHERE USER = ?", g.user)[0]
		if want := fmt.Sprintf(`{"comment": "of the ML team", "hizo_attempt": "%x"}`, a.ID); got != want {
			t.Errorf("the attributes are %s, want %s", got, want)
		}
	})
	// MySQL's password validation rejects a password of only letters and digits (error 1819), and
	// its reuse policy rejects a return to the old password (error 3638). Neither check applies
	// when the password is set as a hash. See "The Password Validation Component" and "Password
	// Reuse Policy" in the MySQL manual.
	try("password policies", func(t *testing.T, g mysqlGroup) {
		g.exec("ALTER USER $user PASSWORD HISTORY 5 PASSWORD REQUIRE CURRENT", "ALTER USER $user IDENTIFIED BY 'first'")
		g.fails(3638, g.as(g.rotator, "ALTER USER $user IDENTIFIED BY 'first'"))
		g.exec("INSTALL COMPONENT 'file://component_validate_password'")
		defer g.exec("UNINSTALL COMPONENT 'file://component_validate_password'")
		g.fails(1819, g.as(g.rotator, "ALTER USER $user IDENTIFIED BY 'Letters0and1Digits2only3'"))
		a := g.staged()
		g.must(g.target.Apply(t.Context(), a), g.target.Fence(t.Context(), a))
		g.fails(1045, g.login(a.New)[0])
		g.run(t)
	})
	// A password change removes the account from MySQL's authentication cache. A client that uses
	// neither TLS nor RSA then gets error 1045 until another client has logged in (MySQL manual,
	// "Cache Operation for SHA-2 Pluggable Authentication").
	try("clients without TLS and RSA", func(t *testing.T, g mysqlGroup) {
		g.must(db.Login(g.user+"_b", "other"), db.LoginCached(g.user+"_b", "other"))
		g.exec("ALTER USER $user_b IDENTIFIED BY 'next' RETAIN CURRENT PASSWORD")
		g.fails(1045, db.LoginCached(g.user+"_b", "other"))

		a := g.staged()
		g.must(g.target.Apply(t.Context(), a), g.target.Fence(t.Context(), a), db.LoginCached(g.user, "first"))
		g.login = func(v target.Value) []error { return []error{db.LoginCached(apiUser(v), password(v))} }
		g.run(t)
	})
	// An account that failed logins have locked stays locked after a password change, and logins
	// get error 3955 (MySQL manual, "Failed-Login Tracking and Temporary Account Locking").
	try("a stale job has blocked the account", func(t *testing.T, g mysqlGroup) {
		g.exec("ALTER USER $user FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME UNBOUNDED")
		g.fails(3955, db.Login(g.user, "stale"))
		g.exec("ALTER USER $user IDENTIFIED BY 'first'")
		g.fails(3955, db.Login(g.user, "first"))
		g.finds(target.Warning, "mode=alternating")
		g.finds(target.Warning, "error 3955")
		g.rotate(g.attempt())
		g.fails(3955, db.Login(g.user, "first")) // the account still has its limit
	})
	try("an operator's lock stays", func(t *testing.T, g mysqlGroup) {
		a := g.staged()
		g.exec("ALTER USER $user ACCOUNT LOCK")
		g.stageFails("ACCOUNT")
		g.must(g.target.Apply(t.Context(), a))
		g.fails(3118, g.login(a.New)[0])
	})
	// RETAIN CURRENT PASSWORD fails if the authentication plugin changes, or if the password is
	// empty (MySQL manual, "Dual Password Support").
	for _, plugin := range []string{"sha256_password", "mysql_native_password"} {
		try("the account keeps "+plugin, func(t *testing.T, g mysqlGroup) {
			if db.Query(t, "SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_NAME = ?", plugin) == nil {
				t.Skip("this version does not have the plugin")
			}
			g.exec("ALTER USER $user IDENTIFIED WITH " + plugin + " BY 'first'")
			g.run(t)
		})
	}
	try("the other account has no password", func(t *testing.T, g mysqlGroup) {
		g.alternating()
		g.exec("ALTER USER $user_b IDENTIFIED BY ''")
		g.run(t)
		g.fails(1045, db.Login(g.user+"_b", ""))
	})
	try("reset revokes the passwords that Hizo does not know", func(_ *testing.T, g mysqlGroup) {
		g.exec("ALTER USER $user IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD")
		g.resets()
		g.fails(1045, db.Login(g.user, "first"))
		g.fails(1045, db.Login(g.user, "second"))
	})
	try("the administrator's account", func(_ *testing.T, g mysqlGroup) { g.ownAccount() })
	for _, privilege := range []string{"CREATE USER ON *.*", "REPLICATION CLIENT ON *.*", "SELECT ON mysql.user"} {
		try("without "+privilege, func(_ *testing.T, g mysqlGroup) {
			g.exec("REVOKE " + privilege + " FROM $rotator")
			name, _, _ := strings.Cut(privilege, " ON ")
			g.rejected(name)
		})
	}
	try("the account needs a client certificate", func(_ *testing.T, g mysqlGroup) {
		g.exec("ALTER USER $user REQUIRE X509")
		g.stageFails("client certificate")
	})
	try("alternating accounts are compared", func(_ *testing.T, g mysqlGroup) {
		g.alternating()
		g.finds(target.Unchecked, "SELECT on mysql.*")
		g.exec("GRANT SELECT ON mysql.* TO $rotator", "CREATE ROLE reader", "GRANT reader TO $user, $user_b")
		g.finds(target.Passed, "the same privileges")
		g.exec("SET DEFAULT ROLE reader TO $user", "ALTER USER $user_b WITH MAX_USER_CONNECTIONS 9")
		g.finds(target.Warning, "differ in max_user_connections, privileges and roles:")
	})
}

func TestMySQLLeases(t *testing.T) {
	db, users := servertest.StartMySQL(t), mariadb.NewMySQLUsers()
	db.Exec(t, "CREATE DATABASE iris", "CREATE PROCEDURE iris.wait() DO SLEEP(1000)")
	try := func(name string, test func(*testing.T, mysqlGroup)) {
		t.Run(name, func(t *testing.T) { test(t, newMySQLGroup(t, true, db)) })
	}
	// To drop a user who is the definer of a view, the administrator needs
	// ALLOW_NONEXISTENT_DEFINER. Without it, DROP USER fails with error 4006 (MySQL manual, "Orphan
	// Stored Objects").
	try("the user has created a view", func(t *testing.T, g mysqlGroup) {
		u, other := g.lease(users), g.lease(users)
		g.must(g.as(u.Name, "CREATE VIEW iris.a AS SELECT 1"), g.as(other.Name, "CREATE VIEW iris.b AS SELECT 1"))
		g.drops(users, u, nil)
		g.exec("REVOKE ALLOW_NONEXISTENT_DEFINER ON *.* FROM $rotator")
		g.drops(users, other, target.ErrPermanent)
		g.says("ALLOW_NONEXISTENT_DEFINER", users.Drop(t.Context(), other))
	})
	// DROP USER leaves the user's sessions open (MySQL manual, "DROP USER Statement"). The
	// administrator needs the PROCESS privilege to list those sessions, and CONNECTION_ADMIN to
	// kill them.
	for _, privilege := range []string{"PROCESS", "CONNECTION_ADMIN"} {
		try("sessions cannot be ended without "+privilege, func(t *testing.T, g mysqlGroup) {
			u := g.lease(users)
			works := db.Hold(t, u.Name, "first")
			g.exec("REVOKE "+privilege+" ON *.* FROM $rotator", "DROP USER "+u.Name)
			g.says(privilege, users.Drop(t.Context(), u))
			g.must(works())
			dry := u
			dry.Name = "hizo_dry"
			g.says(privilege, target.DryRunUser(t.Context(), users, dry))
			if db.Query(t, "SELECT 1 FROM mysql.user WHERE User = ?", dry.Name) != nil {
				t.Error("the user of the dry run remains")
			}
			g.exec("GRANT " + privilege + " ON *.* TO $rotator")
			g.must(target.DryRunUser(t.Context(), users, dry))
			g.drops(users, u, nil)
			if works() == nil {
				t.Error("a session has outlived its lease")
			}
		})
	}
	// While a session runs a stored procedure, information_schema.PROCESSLIST shows the procedure's
	// definer as the session's user.
	try("a session runs another user's procedure", func(t *testing.T, g mysqlGroup) {
		u, ended := g.lease(users), make(chan error, 1)
		go func() { ended <- g.as(u.Name, "CALL iris.wait()") }()
		const sleeping = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep' AND USER = 'admin'"
		for deadline := time.Now().Add(servertest.Timeout); db.Query(t, sleeping) == nil; {
			if time.Now().After(deadline) {
				t.Fatal("the procedure is not listed under its definer")
			}
		}
		g.drops(users, u, nil)
		if db.Query(t, sleeping) != nil {
			t.Fatal("a session has outlived its lease")
		}
		<-ended
	})
	try("clients without TLS and RSA", func(t *testing.T, g mysqlGroup) {
		u := g.lease(users)
		g.must(db.LoginCached(u.Name, "first"), users.Renew(t.Context(), u), db.LoginCached(u.Name, "first"))
	})
	try("64 jobs start together", func(t *testing.T, g mysqlGroup) {
		var jobs sync.WaitGroup
		for range 64 {
			jobs.Go(func() {
				u := target.User{
					Name: "hizo_" + rand.Text(), Password: g.first["password"], Expires: time.Now().Add(time.Hour),
					Config: g.options, Admin: g.admin,
				}
				if err := errors.Join(users.Create(t.Context(), u), users.Drop(t.Context(), u)); err != nil {
					t.Error(err)
				}
			})
		}
		jobs.Wait()
	})
}

func TestMySQLReplica(t *testing.T) {
	a, b := servertest.StartMySQL(t), servertest.StartMySQL(t)
	try := func(name string, test func(*testing.T, mysqlGroup)) {
		t.Run(name, func(t *testing.T) {
			b.Follow(t, a)
			test(t, newMySQLGroup(t, name == "lease", a, b))
		})
	}
	try("the primary is found", func(t *testing.T, g mysqlGroup) {
		g.name("host", b, a)
		g.finds(target.Passed, fmt.Sprintf("primary %s:%d", servertest.Host, a.Port))
		attempt := g.staged()
		g.must(g.target.Apply(t.Context(), attempt), g.target.Verify(t.Context(), attempt), b.LoginCached(g.user, "first"))
		g.must(g.target.Retire(t.Context(), attempt), b.LoginCached(g.user, password(attempt.New)))
		g.fails(1045, b.Login(g.user, "first"))
	})
	try("host is a stopped replica", func(t *testing.T, g mysqlGroup) {
		g.options = b.Config()
		b.Exec(t, "STOP REPLICA")
		g.rejected("is a replica")
	})
	for _, at := range []string{"before apply", "before retire"} {
		try("the replica lags "+at, func(t *testing.T, g mysqlGroup) {
			g.name("verify_at", b)
			g.at, g.trouble = at, func() { b.Exec(t, "STOP REPLICA SQL_THREAD") }
			g.repair = func() { b.Exec(t, "START REPLICA") }
			g.run(t)
		})
	}
	try("lease", func(t *testing.T, g mysqlGroup) {
		g.name("verify_at", b)
		users := mariadb.NewMySQLUsers()
		u := g.lease(users)
		works := b.Hold(t, u.Name, "first")
		g.drops(users, u, nil)
		if works() == nil {
			t.Error("a session has outlived its lease")
		}
	})
	try("the replica has a filter", func(t *testing.T, g mysqlGroup) {
		g.name("verify_at", b)
		b.Exec(t, "STOP REPLICA", "CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('mysql.%')", "START REPLICA")
		defer b.Exec(t, "STOP REPLICA", "CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ()")
		g.rejection = "replication filters"
		g.run(t)
	})
	try("failover", func(t *testing.T, g mysqlGroup) {
		g.name("host", a, b)
		g.at, g.trouble = "before promote", func() {
			g.stop(a)
			b.Exec(t, "STOP REPLICA", "RESET REPLICA ALL")
		}
		g.run(t)
	})
}
