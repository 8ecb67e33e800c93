package postgres_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// These tests are about behavior that differs between versions. `make e2e SUITE=servers` runs them
// on PostgreSQL 18 too.

// newUser returns a target.User whose name has the format used for leases. The user's administrator
// has the password "admin".
func newUser(db *servertest.Postgres, admin string, options ...string) target.User {
	return target.User{
		Name: "hizo_" + strings.ToLower(rand.Text()), Password: targettest.Login("", "leased")["password"],
		Expires: inAnHour(), Config: targettest.With(db.Config(), options...), Admin: targettest.Login(admin, "admin"),
	}
}

// hold opens a session of a user from newUser, and runs statements in it.
func hold(t *testing.T, db *servertest.Postgres, u target.User, statements string) *pgconn.PgConn {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), db.URL(u.Name, "leased", "postgres"))
	must(t, err)
	t.Cleanup(func() { _ = c.Close(context.Background()) }) // the session has usually been terminated
	must(t, c.Exec(t.Context(), statements).Close())
	return c
}

// mustDrop drops a user, and checks that the role and the given session are gone.
func mustDrop(t *testing.T, db *servertest.Postgres, u target.User, session *pgconn.PgConn) {
	t.Helper()
	must(t, postgres.NewUsers().Drop(t.Context(), u))
	if db.Query(t, `SELECT 1 FROM pg_roles WHERE rolname = $1`, u.Name) != nil || session.Ping(t.Context()) == nil {
		t.Error("the role or its session remains")
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPostgresPrivileges_Slow(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateLeaseAdmins(t, "admin", "first_admin", "second_admin")
	db.Exec(t, `CREATE TABLE samples (); CREATE TABLE visible (); GRANT SELECT ON visible TO PUBLIC;
		GRANT ALL ON SCHEMA public TO hizo_leases WITH GRANT OPTION;
		GRANT SELECT ON samples TO hizo_leases WITH GRANT OPTION`)
	for name, test := range map[string]func(*testing.T, *servertest.Postgres){
		"administrators of one group": testAdminGroup, "administrators that alternate": testAlternatingAdmins,
		"a job resists its revocation": testResistingJob, "concurrent grants": testConcurrentGrants,
		"dry run": testUsersDryRun, "settings": testSettings, "iterations": testIterations,
		"the rotator reads no data": testRotatorReadsNoData, "a session resists retirement": testResistingAdmin,
	} {
		t.Run(name, func(t *testing.T) { test(t, db) })
	}
}

const directGrants = `GRANT USAGE, CREATE ON SCHEMA public TO {{name}}; GRANT SELECT ON samples TO {{name}}`

// Two administrators can manage each other's lease users by acting as a shared group role. Since
// PostgreSQL 16, only the creator of a role can alter it (observed on 18.6; "Role Attributes" in
// the manual). In all versions, only the grantor can revoke a privilege ("REVOKE" in the manual).
func testAdminGroup(t *testing.T, db *servertest.Postgres) {
	db.Exec(t, `CREATE ROLE aloof LOGIN NOINHERIT PASSWORD 'admin' IN ROLE hizo_leases;
		ALTER ROLE aloof SET role = hizo_leases`)
	for _, other := range []string{"second_admin", "aloof"} {
		u := newUser(db, "first_admin", "creation", `GRANT readers TO {{name}}; `+directGrants)
		must(t, postgres.NewUsers().Create(t.Context(), u))
		session := hold(t, db, u, `CREATE TABLE `+u.Name+` ()`)
		u.Admin = targettest.Login(other, "admin")
		must(t, postgres.NewUsers().Renew(t.Context(), u))
		mustDrop(t, db, u, session)
	}
}

// On PostgreSQL 18.6, a role with CREATEROLE cannot disable users that were created by a different
// role with CREATEROLE (SQLSTATE 42501). PostgreSQL 15 allows it.
func testAlternatingAdmins(t *testing.T, db *servertest.Postgres) {
	servertest.ServersSuite(t)
	a, named := pgAttempt(t, db, "alternating", `ALTER ROLE $a CREATEROLE; ALTER ROLE $b CREATEROLE;
		GRANT readers TO $a, $b WITH ADMIN OPTION`)
	for range 2 {
		u := newUser(db, "", "creation", `GRANT readers TO {{name}}`)
		u.Admin = a.Old
		must(t, postgres.NewUsers().Create(t.Context(), u))
		session := hold(t, db, u, ``)
		pgApply(t, &a)
		must(t, errors.Join(postgres.New().Retire(t.Context(), a), postgres.New().Retire(t.Context(), a)))
		u.Admin = a.New
		must(t, postgres.NewUsers().Renew(t.Context(), u))
		mustDrop(t, db, u, session)
		a.ID[0]++
		a.Old, a.New = a.New, nil
	}
	if db.Login(named("$a"), "first") == nil {
		t.Error("the first password was not retired")
	}
}

// Any session can pose as one of Hizo's lease operations by choosing the same application_name
// (PostgreSQL 18.6 manual, "Error Reporting and Logging"). Such a session must not prevent the old
// password from being revoked.
func testResistingAdmin(t *testing.T, db *servertest.Postgres) {
	if db.Version(t) < 16 {
		t.Skip("needs PostgreSQL 16: run make e2e SUITE=servers")
	}
	a, named := pgAttempt(t, db, "alternating", `ALTER ROLE $a CREATEROLE; ALTER ROLE $b CREATEROLE`)
	session, err := pgconn.Connect(t.Context(), db.URL(named("$a"), "first", "postgres"))
	must(t, err)
	defer session.Close(t.Context())
	must(t, session.Exec(t.Context(), `SET application_name = 'hizo/hizo'`).Close())
	pgApply(t, &a)
	ctx, cancel := context.WithTimeout(t.Context(), servertest.Timeout)
	defer cancel()
	must(t, postgres.New().Retire(ctx, a))
	if db.Login(named("$a"), "first") == nil || session.Ping(t.Context()) == nil {
		t.Error("the old password or its session still works")
	}
}

// A job must not be able to prevent its user from being dropped. Any role can choose its
// application_name, take advisory locks, and lock its own catalog row by changing its password
// (PostgreSQL 15 and 18.6 manuals, "ALTER ROLE" and "Advisory Lock Functions").
func testResistingJob(t *testing.T, db *servertest.Postgres) {
	for _, statements := range []string{
		`SET application_name = 'hizo/NAME'`, `SELECT pg_advisory_lock(hashtextextended('hizo/NAME', 0))`,
		`BEGIN; ALTER ROLE NAME PASSWORD 'mine'`,
	} {
		u := newUser(db, "first_admin")
		must(t, postgres.NewUsers().Create(t.Context(), u))
		mustDrop(t, db, u, hold(t, db, u, strings.ReplaceAll(statements, "NAME", u.Name)))
	}
}

// If two concurrent transactions grant privileges on the same object, PostgreSQL 15 and 18.6 fail
// the later one with "tuple concurrently updated" (SQLSTATE XX000). An advisory lock cannot always
// prevent this: it applies to one database, but the rows of pg_database are shared by all
// databases.
func testConcurrentGrants(t *testing.T, db *servertest.Postgres) {
	servertest.ServersSuite(t)
	db.Exec(t, `CREATE DATABASE second`, `GRANT CONNECT ON DATABASE second TO hizo_leases WITH GRANT OPTION`)
	var jobs sync.WaitGroup
	for i := range 8 {
		u := newUser(db, "first_admin", "database", []string{"postgres", "second"}[i%2],
			"creation", `GRANT CONNECT ON DATABASE second TO {{name}}; SELECT pg_sleep(0.05) -- a comment`)
		jobs.Go(func() {
			users := postgres.NewUsers()
			if err := errors.Join(users.Create(t.Context(), u), users.Drop(t.Context(), u)); err != nil {
				t.Error(err)
			}
		})
	}
	jobs.Wait()
}

// The dry run must detect a missing privilege, which would otherwise go unnoticed until a job
// starts or ends. The cases were observed on PostgreSQL 15 and 18.6. A GRANT without the grant
// option can succeed with only a warning (manual, "GRANT", Notes).
func testUsersDryRun(t *testing.T, db *servertest.Postgres) {
	servertest.ServersSuite(t)
	db.Exec(t, `CREATE ROLE team; CREATE TABLE hidden (); CREATE ROLE plain LOGIN PASSWORD 'admin';
		CREATE ROLE noinherit LOGIN CREATEROLE NOINHERIT PASSWORD 'admin'`)
	byVersion := func(before16, since16 string) string {
		if db.Version(t) < 16 {
			return before16
		}
		return since16
	}
	const catalog = `SELECT rolname::text FROM pg_roles UNION SELECT relacl::text FROM pg_class ORDER BY 1`
	before := db.Query(t, catalog)
	for _, c := range []struct{ admin, option, value, want string }{
		{"first_admin", "creation", `GRANT readers TO {{name}}; ` + directGrants, ""},
		{"first_admin", "creation", `SET LOCAL ROLE NONE`, ""},
		{"plain", "creation", "", "needs CREATEROLE"},
		{"noinherit", "creation", "", byVersion("needs INHERIT", "")},
		{"first_admin", "creation", `GRANT team TO {{name}}`, byVersion("", "ADMIN OPTION on the role team")},
		{"first_admin", "creation", `GRANT SELECT ON hidden TO {{name}}`, "WITH GRANT OPTION on table hidden"},
		{"first_admin", "creation", `GRANT SELECT ON visible TO {{name}}`, "WITH GRANT OPTION on visible"},
		{"first_admin", "creation", `CREATE DATABASE {{name}}`, "option creation (SQLSTATE 25001)"},
		{"first_admin", "owner", "team", "membership in team"},
		{"first_admin", "owner", "absent", "absent of option owner does not exist"},
		{"first_admin", "databases", "absent", "option databases names absent"},
		{"first_admin", "revocation", `SELECT 1`, "option revocation must revoke"},
	} {
		u := newUser(db, c.admin, "creation", directGrants, c.option, c.value)
		err := target.DryRunUser(t.Context(), postgres.NewUsers(), u)
		if (err == nil) != (c.want == "") || err != nil && (!target.IsPermanent(err) ||
			!strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s with %s=%s: %v, want %q", c.admin, c.option, c.value, err, c.want)
		}
		if err == nil { // what passes the dry run must work
			must(t, postgres.NewUsers().Create(t.Context(), u))
			mustDrop(t, db, u, hold(t, db, u, ``))
		}
	}
	if !slices.Equal(before, db.Query(t, catalog)) {
		t.Error("a dry run has changed the server")
	}
}

// The settings of a role or a database apply to all of its sessions, including Hizo's (PostgreSQL
// 15 and 18.6 manuals, "ALTER ROLE"). For example, a read-only default broke password rotation in
// another project: zalando/postgres-operator#2183.
func testSettings(t *testing.T, db *servertest.Postgres) {
	servertest.ServersSuite(t)
	settings := []string{
		`default_transaction_read_only = on`, `default_transaction_isolation = serializable`,
		`lock_timeout = 1`, `search_path = trap, pg_catalog, public`,
		`password_encryption = md5`, `client_encoding = SJIS`, `standard_conforming_strings = off`,
		`DateStyle = 'SQL, DMY'`, `TimeZone = 'Pacific/Kiritimati'`,
		`client_min_messages = debug5`, `synchronous_commit = off`,
	}
	db.Exec(t, `CREATE SCHEMA trap; GRANT USAGE ON SCHEMA trap TO PUBLIC;
		CREATE FUNCTION trap.hashtextextended(text, int) RETURNS bigint LANGUAGE sql AS 'SELECT 1 / 0::bigint'`)
	setAll := func(object, more string) string {
		return `ALTER ` + object + ` SET ` + strings.Join(append(settings, more), `; ALTER `+object+` SET `) + `;`
	}
	// The test never applies these two settings to the same session. Together, they can terminate a
	// session before its first statement completes.
	const timeout, exit = `statement_timeout = 1`, `exit_on_error = on`
	db.Exec(t, `CREATE DATABASE tuned`, setAll(`DATABASE tuned`, exit))
	for _, c := range []struct {
		name, statements, database string
		own                        bool
	}{
		{"of the role", setAll(`ROLE $a`, timeout) + `GRANT $g TO $a; ALTER ROLE $a SET role = $g`, "postgres", true},
		{"of the administrator", setAll(`ROLE $r`, timeout) + `GRANT $g TO $r; ALTER ROLE $r SET role = $g`,
			"postgres", false},
		{"of a lease administrator", `GRANT hizo_leases TO $r; ALTER ROLE $r SET role = hizo_leases`, "postgres", false},
		{"of the database", "", "tuned", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, named := pgAttempt(t, db, "single", c.statements)
			if a.Config["database"] = c.database; c.own {
				a.Admin, a.Config["admin"] = nil, ""
			}
			pgApply(t, &a)
			must(t, errors.Join(postgres.New().Verify(t.Context(), a), postgres.New().Fence(t.Context(), a),
				db.Login(named("$a"), "first")))
			if c.own {
				return
			}
			// The "creation" statement divides by zero if synchronous_commit is off or if the
			// search_path lacks the public schema.
			u := newUser(db, named("$r"), "database", c.database, "creation",
				`SELECT 1 / (current_setting('synchronous_commit') <> 'off'
					AND 'public' = ANY (current_schemas(false)))::int`)
			must(t, errors.Join(target.DryRunUser(t.Context(), postgres.NewUsers(), u),
				postgres.NewUsers().Create(t.Context(), u), postgres.NewUsers().Renew(t.Context(), u)))
			if got := db.Query(t, `SELECT extract(epoch FROM rolvaliduntil)::bigint FROM pg_roles WHERE rolname = $1`,
				u.Name); got[0] != fmt.Sprint(u.Expires.Unix()) {
				t.Errorf("valid until %s, want %d", got, u.Expires.Unix())
			}
			mustDrop(t, db, u, hold(t, db, u, ``))
		})
	}
}

// Since PostgreSQL 16, scram_iterations sets the iteration count of the SCRAM verifiers that the
// server computes. The server does not apply it to a verifier that a client supplies (observed on
// 18.6; "Connections and Authentication" in the manual).
func testIterations(t *testing.T, db *servertest.Postgres) {
	if db.Version(t) < 16 {
		t.Skip("needs PostgreSQL 16: run make e2e SUITE=servers")
	}
	for statements, want := range map[string]string{
		`ALTER ROLE $r SET scram_iterations = 5000`:                   "$5000:",
		`SET scram_iterations = 6000; ALTER ROLE $a PASSWORD 'first'`: "$6000:",
		`SET scram_iterations = 10; ALTER ROLE $a PASSWORD 'first'`:   "$4096:",
	} {
		a, named := pgAttempt(t, db, "single", statements)
		stored := func() string {
			return db.Query(t, named(`SELECT rolpassword FROM pg_authid WHERE rolname = '$a'`))[0]
		}
		before := stored()
		if pgApply(t, &a); !strings.Contains(stored(), want) {
			t.Errorf("%s: the verifier starts with %.20s", statements, stored())
		}
		if must(t, postgres.New().Fence(t.Context(), a)); stored() != before {
			t.Errorf("%s: the rollback did not restore the verifier", statements)
		}
	}
}

// GRANT … WITH ADMIN OPTION also gives the grantee the role's privileges (PostgreSQL 15 and 18.6
// manuals, "GRANT"). The grant that Hizo's documentation recommends must not give the administrator
// access to the role's data.
func testRotatorReadsNoData(t *testing.T, db *servertest.Postgres) {
	_, named := pgAttempt(t, db, "alternating", `GRANT SELECT ON samples TO $a`)
	if got := db.Query(t, named(`SELECT has_table_privilege('$r', 'samples', 'SELECT')`)); got[0] != "f" {
		t.Error("the administrator can read the job's table")
	}
}

// If the forward proxy fails, a standby behind it may still be running, with open sessions or an
// old password. The standby must not be skipped as if it were down.
func TestPostgresStandbyBehindFailedProxy(t *testing.T) {
	servertest.ServersSuite(t)
	db := servertest.StartPostgres(t)
	db.CreateLeaseAdmins(t, "admin", "first_admin")
	a, _ := pgAttempt(t, db, "alternating", ``)
	pgApply(t, &a)
	u := newUser(db, "first_admin")
	must(t, postgres.NewUsers().Create(t.Context(), u))
	t.Setenv("all_proxy", "127.0.0.1:1")
	t.Setenv("no_proxy", "other.test")
	a.Config["host"] += ",standby.test"
	u.Config["host"] += ",standby.test"
	for step, err := range map[string]error{
		"verify": postgres.New().Verify(t.Context(), a), "retire": postgres.New().Retire(t.Context(), a),
		"drop": postgres.NewUsers().Drop(t.Context(), u),
	} {
		if !target.IsBlocked(err) {
			t.Errorf("%s: got %v, want the proxy's error", step, err)
		}
	}
	if n := postgres.New().(target.Prober).CountReachable(t.Context(), a.Config); n != 1 {
		t.Errorf("%d servers count as reachable", n)
	}
}
