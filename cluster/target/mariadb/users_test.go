package mariadb_test

import (
	"context"
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/mariadb"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func TestMariaDBUsers(t *testing.T) {
	t.Parallel()
	db := servertest.StartMariaDB(t)
	db.Exec(t, `SET SESSION sql_log_off = 1`, `CREATE DATABASE iris`,
		`CREATE TABLE iris.measurements AS SELECT 42 AS sepal`,
		`CREATE USER maker IDENTIFIED BY 'maker-password'`, `GRANT CREATE USER, CONNECTION ADMIN ON *.* TO maker`,
		`GRANT SELECT ON mysql.global_priv TO maker`, `GRANT SELECT ON iris.* TO maker WITH GRANT OPTION`)
	// If the administrator lacks CONNECTION ADMIN, KILL USER reports success on MariaDB 10.11.19,
	// but the sessions stay open.
	t.Run("dry run without CONNECTION ADMIN", func(t *testing.T) {
		db.Exec(t, `CREATE USER weak IDENTIFIED BY 'weak-password'`, `GRANT CREATE USER ON *.* TO weak`,
			`GRANT SELECT ON mysql.global_priv TO weak`)
		for host, canLogIn := range map[string]bool{"%": true, "192.0.2.1": false} {
			err := target.DryRunUser(t.Context(), mariadb.NewUsers(), target.User{
				Name: "hizo_dry", Password: target.NewPassword(target.PasswordLength), Expires: time.Now(),
				Config: targettest.With(db.Config(), "user_host", host),
				Admin:  targettest.Login("weak", "weak-password"),
			})
			if (err != nil) != canLogIn ||
				err != nil && (!target.IsPermanent(err) || !strings.Contains(err.Error(), "CONNECTION ADMIN")) {
				t.Errorf("user_host=%s: %v", host, err)
			}
			if len(db.Query(t, `SELECT User FROM mysql.global_priv WHERE User = 'hizo_dry'`)) > 0 {
				t.Errorf("user_host=%s: the test user remains", host)
			}
		}
	})
	for _, option := range []string{"host", "verify_at"} {
		targettest.DropsBesideHungServer(t, mariadb.NewUsers(), target.User{
			Name: "hizo_" + option, Password: targettest.Login("", "first")["password"],
			Expires: time.Now().Add(time.Hour), Config: db.Config(), Admin: targettest.Login("maker", "maker-password"),
		}, option, func() error { return db.Login("hizo_"+option, "first") })
	}
	targettest.Users(t, func(t *testing.T) targettest.UsersSubject {
		return targettest.UsersSubject{
			Kind: "mariadb", Users: mariadb.NewUsers(), Admin: targettest.Login("maker", "maker-password"),
			Config: targettest.With(db.Config(), "creation",
				`GRANT SELECT ON iris.* TO {{name}}; ALTER USER {{name}} WITH MAX_USER_CONNECTIONS 5`),
			Server: targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Login:  db.Login,
			Use: func(name, password string) error {
				return db.Try(name, password, func(ctx context.Context, c *sql.DB) error {
					_, err := c.ExecContext(ctx, `SELECT sepal FROM iris.measurements`)
					return err
				})
			},
			Known: func(t testing.TB, name string) bool {
				return len(db.Query(t, `SELECT User FROM mysql.global_priv WHERE User = ?`, name)) > 0
			},
			Hold: func(t testing.TB, name, password string) func() error {
				return db.Hold(t, name, password)
			},
			Renews: true,
		}
	})
}
