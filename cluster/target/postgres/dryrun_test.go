package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// pgAttempt creates two roles, a group and an administrator, and then runs statements. In the
// statements, $a and $b stand for the roles, $g for the group and $r for the administrator.
func pgAttempt(t *testing.T, db *servertest.Postgres, mode, statements string) (target.Attempt, func(string) string) {
	n := fmt.Sprint(targettest.NextID())
	named := strings.NewReplacer("$a", "a"+n, "$b", "b"+n, "$g", "g"+n, "$r", "r"+n).Replace
	db.CreateRotator(t, named("$r"), "admin")
	db.Exec(t, named(`CREATE ROLE $a LOGIN PASSWORD 'first'; CREATE ROLE $b LOGIN; CREATE ROLE $g;`+statements))
	if !strings.Contains(statements, "DROP ROLE") {
		db.AllowRotation(t, named("$r"), named("$a"), named("$b"))
	}
	a := target.Attempt{
		ID: uuid.Must(uuid.NewV7()), Vault: "ml", Path: "db", Config: targettest.With(db.Config(), "admin", "ml/admin",
			"mode", mode),
		Admin: targettest.Login(named("$r"), "admin"), Old: targettest.Login(named("$a"), "first"),
	}
	if mode == "alternating" {
		a.Config["roles"] = named("$a,$b")
	}
	return a, named
}

func pgApply(t *testing.T, a *target.Attempt) {
	t.Helper()
	var err error
	if a.New, err = postgres.New().Stage(t.Context(), *a); err == nil {
		err = postgres.New().Apply(t.Context(), *a)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestPostgresChecks_Slow(t *testing.T) {
	t.Parallel()
	db, pg := servertest.StartPostgres(t), postgres.New()
	db.Exec(t, "CREATE ROLE shut_out", "CREATE ROLE certified", "CREATE ROLE trusted", "CREATE DATABASE closed",
		"REVOKE ALL ON DATABASE closed FROM PUBLIC")
	// Since PostgreSQL 16, an administrator is a member of the roles that it manages, and so also
	// of the groups that those roles belong to.
	db.Exec(t, "CREATE ROLE let_in")
	db.HostRules(t, "host all +let_in all scram-sha-256", "host all +shut_out all reject",
		"hostssl all +certified all scram-sha-256 clientcert=verify-ca", "host all +trusted all trust")
	const roles = `SELECT concat(a, shobj_description(oid, 'pg_authid')) FROM pg_authid a ORDER BY oid`
	for _, c := range []struct {
		mode, statements string
		result           target.Result
		text             string
	}{
		{"single", "", target.Passed, "the current value logs in"},
		{"single", "ALTER ROLE $a PASSWORD 'other'", target.Failed, "is not the password of $a"},
		{"single", "GRANT shut_out TO $a; GRANT let_in TO $r", target.Failed, "does not let $a into"},
		{"single", "GRANT shut_out TO $r", target.Failed, "does not let $r into"},
		{"single", "GRANT certified TO $a; GRANT let_in TO $r", target.Failed, "asks $a for a client certificate"},
		{"single", "GRANT trusted TO $a; GRANT let_in TO $r", target.Failed, "does not ask $a for a SCRAM password"},
		{"single", "GRANT trusted TO $r", target.Failed, "does not ask $r for a SCRAM password"},
		{"single", "ALTER ROLE $a VALID UNTIL '2001-01-01'", target.Failed, "VALID UNTIL of the role $a"},
		{"single", "ALTER ROLE $r NOLOGIN", target.Failed, "$r has NOLOGIN"},
		{"single", "ALTER ROLE $r NOCREATEROLE", target.Failed, "needs CREATEROLE"},
		{"single", "ALTER ROLE $r CONNECTION LIMIT 0", target.Failed, "no connection left for $r"},
		{"single", "ALTER ROLE $a CONNECTION LIMIT 0", target.Warning, "CONNECTION LIMIT"},
		{"single", "ALTER ROLE $a REPLICATION; ALTER ROLE $r SUPERUSER", target.Warning, "primary_conninfo"},
		{"alternating", "DROP ROLE $b", target.Failed, "role $b not found"},
		{"alternating", "ALTER ROLE $b NOLOGIN", target.Failed, "$b has NOLOGIN"},
		{"alternating", "ALTER ROLE $b CONNECTION LIMIT 0", target.Failed, "$b has CONNECTION LIMIT 0"},
		{"alternating", "GRANT CONNECT ON DATABASE closed TO $a", target.Failed, "$b lacks the CONNECT privilege"},
		{"alternating", "CREATE TABLE $a (); ALTER TABLE $a OWNER TO $a", target.Warning, "differ in ownership"},
		{"alternating", "CREATE TABLE $a (); GRANT SELECT ON $a TO $a", target.Warning, "differ in privileges"},
		{"alternating", "ALTER ROLE $a SET statement_timeout = '1h'", target.Warning, "differ in settings"},
		{"alternating", "GRANT $g TO $b", target.Warning, "differ in memberships"},
		{"alternating", "ALTER ROLE $a BYPASSRLS", target.Warning, "differ in attributes"},
		{"alternating", "GRANT $g TO $a, $b; CREATE SCHEMA AUTHORIZATION $g", target.Warning, "SET role = GROUP"},
		{
			"alternating",
			"GRANT $g TO $a, $b; CREATE SCHEMA AUTHORIZATION $g; ALTER ROLE $a SET role = $g; ALTER ROLE $b SET role = $g", target.Passed, "do not differ",
		},
		{
			"alternating", "CREATE SCHEMA AUTHORIZATION $a; GRANT $a TO $b; ALTER ROLE $b SET role = $a", target.Passed,
			"do not differ",
		},
	} {
		t.Run(c.text, func(t *testing.T) {
			a, named := pgAttempt(t, db, c.mode, c.statements)
			before := db.Query(t, roles)
			_, err := pg.Stage(t.Context(), a)
			if (err != nil) != (c.result == target.Failed) ||
				err != nil && !strings.Contains(err.Error(), named(c.text)) {
				t.Errorf("stage: %v", err)
			}
			if errors.Is(err, target.ErrRejected) != strings.Contains(c.statements, "PASSWORD") {
				t.Errorf("only a wrong password counts as rejected: %v", err)
			}
			dryRunner, ok := pg.(target.DryRunner)
			if !ok {
				t.Fatal("the target has no dry run")
			}
			r := dryRunner.DryRun(t.Context(), a)
			if !slices.ContainsFunc(r.Findings, func(f target.Finding) bool {
				return f.Result == c.result && strings.Contains(f.Text, named(c.text))
			}) {
				t.Errorf("the dry run: %+v", r)
			}
			if c.result == target.Passed && ((r.Gap > 0) != (c.mode == "single") ||
				slices.ContainsFunc(r.Findings, func(f target.Finding) bool {
					return f.Result == target.Failed || f.Result == target.Warning
				})) {
				t.Errorf("the dry run of sound roles: %+v", r)
			}
			if !slices.Equal(before, db.Query(t, roles)) {
				t.Error("a role has changed")
			}
		})
	}
	t.Run("roles are compared before the secret has a value", func(t *testing.T) {
		a, _ := pgAttempt(t, db, "alternating", "GRANT $g TO $b")
		a.Old = nil
		if r := fmt.Sprint(pg.(target.DryRunner).DryRun(t.Context(), a)); !strings.Contains(r,
			"differ in memberships") {
			t.Error(r)
		}
	})
	t.Run("a reset needs no proof", func(t *testing.T) {
		a, _ := pgAttempt(t, db, "single", "ALTER ROLE $a PASSWORD 'other'")
		a.Reset = true
		pgApply(t, &a)
		if err := pg.Verify(t.Context(), a); err != nil {
			t.Error(err)
		}
	})
	t.Run("the way back needs no login as the role", func(t *testing.T) {
		a, named := pgAttempt(t, db, "single", `COMMENT ON ROLE $a IS 'Dana''s \ job'`)
		stored := named(`SELECT rolpassword FROM pg_authid WHERE rolname = '$a'`)
		before := db.Query(t, stored)
		pgApply(t, &a)
		db.Exec(t, named("GRANT shut_out TO $a; GRANT let_in TO $r"))
		if err := pg.Fence(t.Context(), a); err != nil {
			t.Fatal(err)
		}
		if err := pg.Apply(t.Context(), a); err == nil || !slices.Equal(before, db.Query(t, stored)) {
			t.Errorf("the verifier is not the old one after a late apply, which said: %v", err)
		}
		if text := db.Query(t,
			named(`SELECT shobj_description('$a'::regrole, 'pg_authid')`))[0]; !strings.HasPrefix(text,
			"Dana's \\ job\nhizo: ") || strings.Count(text, "\n") != 1 {
			t.Errorf("the comment is %q", text)
		}
	})
	t.Run("the way back keeps a person's password", func(t *testing.T) {
		a, named := pgAttempt(t, db, "single", "")
		pgApply(t, &a)
		db.Exec(t, named("ALTER ROLE $a PASSWORD 'other'"))
		if err := errors.Join(pg.Fence(t.Context(), a), db.Login(named("$a"), "other")); err != nil {
			t.Error(err)
		}
	})
	t.Run("an attempt without the right needs no way back", func(t *testing.T) {
		a, named := pgAttempt(t, db, "single", "ALTER ROLE $a SUPERUSER")
		a.New = targettest.Login(named("$a"), "second")
		if applied, fenced := pg.Apply(t.Context(), a), pg.Fence(t.Context(),
			a); !errors.Is(applied, target.ErrUnchanged) || fenced != nil {
			t.Errorf("%v; %v", applied, fenced)
		}
	})
	t.Run("the administrator is rotated from its own secret only", func(t *testing.T) {
		a, _ := pgAttempt(t, db, "single", "")
		pgApply(t, &a)
		for _, own := range []target.Attempt{{Config: a.Config, Admin: a.Admin}, {Config: db.Config()}} {
			for _, path := range []string{"admin", "same"} {
				own.Vault, own.Path, own.Old = "ml", path, a.Admin
				if _, err := pg.Stage(t.Context(), own); (err == nil) != (path == "admin") {
					t.Errorf("from ml/%s, with admin=%s: %v", path, own.Config["admin"], err)
				}
			}
		}
	})
}

func TestPostgresTakesTurnsByDefault(t *testing.T) {
	for _, c := range []struct{ admin, mode, roles, want string }{
		{"ml/admin", "", "a,b", "alternating"}, {"ml/admin", "single", "", "single"}, {"", "", "", ""},
		{"ml/admin", "", "", "rejected"},
	} {
		got, err := postgres.New().(target.Completer).Complete(map[string]string{
			"admin": c.admin, "mode": c.mode, "roles": c.roles,
		}, nil)
		if (err != nil) != (c.want == "rejected") || err == nil && got["mode"] != c.want {
			t.Errorf("%+v: %v, %v", c, got, err)
		}
	}
}

func TestPostgresHostList_Slow(t *testing.T) {
	t.Parallel()
	db, users := servertest.StartPostgres(t), postgres.NewUsers()
	a, named := pgAttempt(t, db, "single", "")
	standby := db.StartStandby(t)
	list := fmt.Sprintf("%s:%d,%[1]s", servertest.Host, standby.Port)
	create := func(name string) target.User {
		u := target.User{
			Name: name, Password: a.Old["password"], Expires: inAnHour(), Config: targettest.With(db.Config(), "host",
				list), Admin: a.Admin,
		}
		if err := errors.Join(users.Create(t.Context(), u), users.Renew(t.Context(), u)); err != nil {
			t.Fatal(err)
		}
		return u
	}
	rejects := func(want string) {
		t.Helper()
		if _, err := postgres.New().Stage(t.Context(), a); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("stage: %v, want %q", err, want)
		}
	}
	reader := create("reader")
	if r := fmt.Sprint(postgres.New().(target.DryRunner).DryRun(t.Context(), a)); !strings.Contains(r,
		"more standbys") {
		t.Errorf("no warning of a standby that is not named: %s", r)
	}
	standby.CatchUp(t, db)
	session, err := pgconn.Connect(t.Context(), standby.URL("reader", "first", "postgres"))
	if err != nil {
		t.Fatal(err)
	}
	if err := users.Drop(t.Context(), reader); err != nil || session.Ping(t.Context()) == nil {
		t.Errorf("the session at the standby outlives the lease: %v", err)
	}
	a.Config["host"], _, _ = strings.Cut(list, ",")
	rejects("is a read-only standby")

	respondWith := func(want int) {
		t.Helper()
		if n := postgres.New().(target.Prober).CountReachable(t.Context(), a.Config); n != want {
			t.Errorf("%d servers answer, want %d", n, want)
		}
	}
	lagging := create("lagging")
	standby.CatchUp(t, db)
	standby.Exec(t, "SELECT pg_wal_replay_pause()")
	db.Exec(t, "CREATE TABLE later ()")
	a.Config["host"] = list
	rejects("the replay at the standby")
	if err := users.Drop(t.Context(), lagging); !errors.Is(err, target.ErrPartial) ||
		db.Login("lagging", "first") == nil {
		t.Errorf("a standby that lags would keep other leases from ending at the primary: %v", err)
	}
	respondWith(2)

	// The failover loses a newly created user, and the former primary restarts as a second primary.
	standby.Stop(t)
	lost := create("lost")
	db.Stop(t)
	respondWith(0)
	standby.Start(t)
	respondWith(1)
	standby.Exec(t, "SELECT pg_promote()")
	if err := users.Drop(t.Context(), create("later")); err != nil {
		t.Errorf("a lease after the fail-over: %v", err)
	}
	if users.Drop(t.Context(), lost) == nil {
		t.Error("a user counts as dropped while the only server that has it is down")
	}
	a.Config["host"] = fmt.Sprintf("%s,%[1]s:%d", servertest.Host, standby.Port)
	pgApply(t, &a)
	db.Start(t)
	if err := errors.Join(postgres.New().Fence(t.Context(), a), standby.Login(named("$a"), "first")); err != nil {
		t.Errorf("the way back, with the former primary first in the list: %v", err)
	}
	if err := users.Drop(t.Context(), lost); err != nil || db.Login("lost", "first") == nil {
		t.Errorf("the user is still where it was made: %v", err)
	}
	rejects("both take writes")

	// Operators often block writes to a former primary with a server-wide read-only setting. Hizo
	// must not override that setting.
	standby.Stop(t)
	db.Exec(t, "ALTER SYSTEM SET default_transaction_read_only = on")
	db.Stop(t)
	db.Start(t)
	a.Config["host"] = servertest.Host
	rejects("the whole server")
}

func TestPostgresWayBackAfterAChangeOfMode(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	a, named := pgAttempt(t, db, "single", "")
	pgApply(t, &a)
	a.Config = targettest.With(a.Config, "mode", "alternating", "roles", named("$a,$b"))
	if err := errors.Join(postgres.New().Fence(t.Context(), a), db.Login(named("$a"), "first")); err != nil {
		t.Errorf("the old password is not back: %v", err)
	}
}

// While a standby does not finish logins, neither Drop nor Retire leaves its sessions behind.
func TestPostgresSlowStandby_Slow(t *testing.T) {
	t.Parallel()
	db, users := servertest.StartPostgres(t), postgres.NewUsers()
	a, named := pgAttempt(t, db, "alternating", "GRANT pg_signal_backend TO $r")
	a.Config = targettest.With(a.Config, "roles", named("$a,$b"), "disconnect", "yes")
	pgApply(t, &a)
	u := target.User{
		Name: "reader", Password: a.Old["password"], Expires: inAnHour(), Config: db.Config(), Admin: a.Admin,
	}
	if err := users.Create(t.Context(), u); err != nil {
		t.Fatal(err)
	}
	standby := db.StartStandby(t)
	slow := servertest.StartProxy(t, standby.Port)
	u.Config["host"] = fmt.Sprintf("%s,%[1]s:%d", servertest.Host, slow.Port)
	a.Config["host"] = u.Config["host"]
	for role, revoke := range map[string]func(context.Context) error{
		u.Name:      func(ctx context.Context) error { return users.Drop(ctx, u) },
		named("$a"): func(ctx context.Context) error { return postgres.New().Retire(ctx, a) },
	} {
		session, err := pgconn.Connect(t.Context(), standby.URL(role, "first", "postgres"))
		if err != nil {
			t.Fatal(err)
		}
		slow.Freeze(0)
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		if err := revoke(ctx); err == nil || db.Login(role, "first") == nil {
			t.Errorf("%s: got %v, want an error, and no more logins at the primary", role, err)
		}
		cancel()
		slow.Thaw()
		standby.CatchUp(t, db)
		if err := revoke(t.Context()); err != nil || session.Ping(t.Context()) == nil {
			t.Errorf("%s: the session at the standby survives: %v", role, err)
		}
	}
}
