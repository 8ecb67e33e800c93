package postgres_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func TestPostgresUsers(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateLeaseAdmins(t, "maker-password", "maker")
	db.Exec(t, append(quietly, `CREATE SCHEMA iris`, `CREATE TABLE iris.measurements AS SELECT 42 AS sepal`,
		`GRANT ALL ON SCHEMA iris TO hizo_leases WITH GRANT OPTION`,
		`GRANT SELECT ON iris.measurements TO hizo_leases WITH GRANT OPTION`)...)
	ask := func(name, password, query string) error {
		ctx, cancel := context.WithTimeout(context.Background(), servertest.Timeout)
		defer cancel()
		c, err := pgconn.Connect(ctx, db.URL(name, password, "postgres"))
		if err != nil {
			return err
		}
		defer func() { _ = c.Close(ctx) }() // the query has finished, so a close error is harmless
		return c.Exec(ctx, query).Close()
	}
	maker := func(t *testing.T) targettest.UsersSubject {
		return targettest.UsersSubject{
			Kind: "postgresql", Users: postgres.NewUsers(), Admin: targettest.Login("maker", "maker-password"),
			Config: targettest.With(db.Config(), "creation",
				`GRANT USAGE, CREATE ON SCHEMA iris TO {{name}}; GRANT SELECT ON iris.measurements TO {{name}}`),
			Server: targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Login:  db.Login,
			Use: func(name, password string) error {
				return ask(name, password, `SELECT sepal FROM iris.measurements`)
			},
			Known: func(t testing.TB, name string) bool {
				return len(db.Query(t, `SELECT rolname::text FROM pg_roles WHERE rolname = $1`, name)) > 0
			},
			Hold: func(t testing.TB, name, password string) func() error {
				c, err := pgconn.Connect(t.Context(), db.URL(name, password, "postgres"))
				if err != nil {
					t.Fatal(err)
				}
				// Ignore the error, because most of these sessions have been terminated when the
				// cleanup runs.
				t.Cleanup(func() { _ = c.Close(context.Background()) })
				return func() error { return c.Ping(t.Context()) }
			},
			ServerExpires: true, Renews: true, Stride: 3,
		}
	}
	targettest.Users(t, maker)

	t.Run("what a user owns stays", func(t *testing.T) {
		m := maker(t)
		u := target.User{
			Name: "hizo_owner", Password: targettest.Login("", "a-password-of-its-own")["password"],
			Expires: inAnHour(), Config: m.Config, Admin: m.Admin,
		}
		if err := m.Users.Create(t.Context(), u); err != nil {
			t.Fatal(err)
		}
		if err := ask(u.Name, "a-password-of-its-own",
			`CREATE TABLE iris.results AS SELECT 'kept' AS what`); err != nil {
			t.Fatal(err)
		}
		if err := m.Users.Drop(t.Context(), u); err != nil {
			t.Fatal(err)
		}
		if got := db.Query(t,
			`SELECT what || ' by ' || tableowner FROM iris.results, pg_tables WHERE tablename = 'results'`); len(got) != 1 || got[0] != "kept by hizo_leases" {
			t.Fatalf("%q", got)
		}
	})
	t.Run("objects in another database", func(t *testing.T) {
		db.Exec(t, `CREATE DATABASE elsewhere`, `GRANT CONNECT, CREATE ON DATABASE elsewhere TO PUBLIC`)
		m := maker(t)
		u := target.User{
			Name: "hizo_wanderer", Password: targettest.Login("", "a-password-of-its-own")["password"],
			Expires: inAnHour(), Config: m.Config, Admin: m.Admin,
		}
		if err := m.Users.Create(t.Context(), u); err != nil {
			t.Fatal(err)
		}
		c, err := pgconn.Connect(t.Context(), db.URL(u.Name, "a-password-of-its-own", "elsewhere"))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Exec(t.Context(), `CREATE SCHEMA mine`).Close(); err != nil {
			t.Fatal(err)
		}
		if err := m.Users.Drop(t.Context(), u); err == nil || !strings.Contains(err.Error(), "option databases") {
			t.Fatalf("drop of a role that owns objects elsewhere: %v", err)
		}
		if c.Ping(t.Context()) == nil || db.Login(u.Name, "a-password-of-its-own") == nil {
			t.Fatal("a drop that could not finish has not closed the door")
		}
		u.Config = targettest.With(u.Config, "databases", "postgres,elsewhere")
		if err := m.Users.Drop(t.Context(), u); err != nil {
			t.Fatal(err)
		}
		if m.Known(t, u.Name) {
			t.Fatal("still there")
		}
	})
	t.Run("a creation that fails leaves nothing", func(t *testing.T) {
		m := maker(t)
		u := target.User{Name: "hizo_half", Password: targettest.Login("", "a-password-of-its-own")["password"],
			Expires: inAnHour(), Admin: m.Admin,
			Config: targettest.With(db.Config(), "creation",
				`GRANT USAGE ON SCHEMA iris TO {{name}}; GRANT SELECT ON iris.nothing TO {{name}}`)}
		if err := m.Users.Create(t.Context(), u); err == nil ||
			!strings.Contains(err.Error(), "option creation (SQLSTATE 42P01)") {
			t.Fatalf("%v", err)
		}
		if m.Known(t, u.Name) {
			t.Fatal("half a user")
		}
	})
}
