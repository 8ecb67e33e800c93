package redis_test

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func TestRedisUsers(t *testing.T) {
	t.Parallel()
	db := servertest.StartRedis(t)
	db.Do(t, "ACL", "SETUSER", "maker", "on", ">maker-password",
		"+acl|getuser", "+acl|setuser", "+acl|deluser", "+acl|save", "+client|list", "+client|kill", "+client|setname")
	db.Do(t, "ACL", "SAVE")
	targettest.DropsBesideHungServer(t, redis.NewUsers(), target.User{
		Name: "hizo_hung", Password: targettest.Login("", "first")["password"],
		Config: targettest.With(db.Config(), "rules", "+ping"), Admin: targettest.Login("maker", "maker-password"),
	}, "host", func() error { return db.Login("hizo_hung", "first") })
	targettest.Users(t, func(t *testing.T) targettest.UsersSubject {
		return targettest.UsersSubject{
			Kind: "redis", Users: redis.NewUsers(), Admin: targettest.Login("maker", "maker-password"),
			Config: targettest.With(db.Config(), "rules", "~iris:* ~{{name}}:* +@read +@connection"),
			Server: targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Login:  db.Login,
			Use:    func(name, password string) error { return db.Try(name, password, "GET", name+":x") },
			Known: func(t testing.TB, name string) bool {
				return db.Do(t, "ACL", "GETUSER", name) != nil
			},
			Hold: func(t testing.TB, name, password string) func() error {
				return db.Hold(t, name, password)
			},
			Renews: true,
		}
	})
}

// Redis 7.0 and Valkey 9.1 detect two kinds of mistakes only when a command runs: a permission that
// the administrator lacks, and an unknown command name in the rules ("ACL SETUSER" in their
// manuals). The dry run must find both.
func TestRedisUsersDryRun(t *testing.T) {
	t.Parallel()
	db := servertest.StartRedis(t)
	for _, c := range []struct{ lacks, rules, want string }{
		{"-acl|deluser", "+get", "needs +acl|deluser"}, {"-acl|setuser", "+get", "needs +acl|setuser"},
		{"-acl|save", "+get", "needs +acl|save"}, {"-get", "+no-such-command", "does not accept the rules"},
	} {
		db.Do(t, "ACL", "SETUSER", "maker", "on", ">maker-password", "+@all", c.lacks)
		err := target.DryRunUser(t.Context(), redis.NewUsers(), target.User{
			Name: "hizo_test", Password: target.NewPassword(32), Admin: targettest.Login("maker", "maker-password"),
			Config: targettest.With(db.Config(), "rules", c.rules),
		})
		if !target.IsPermanent(err) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v, want %q", err, c.want)
		}
		if db.Do(t, "ACL", "GETUSER", "hizo_test") != nil {
			t.Fatalf("%s: the user remains", c.want)
		}
	}
}
