package redis_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"testing"
	"time"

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

// A hung server must leave time for the servers that respond, however Hizo learns of either.
func TestHungServerLeavesTime(t *testing.T) {
	t.Parallel()
	hung, err := net.Listen("tcp4", servertest.Host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	db := servertest.StartRedis(t)
	sentinel := servertest.StartRedis(t, "--sentinel")
	sentinel.Do(t, "SENTINEL", "MONITOR", "main", servertest.Host, db.Port, 1)
	u := target.User{
		Name: "hizo_test", Password: target.NewPassword(32), Admin: targettest.Login(db.User, db.Password),
		Config: targettest.With(db.Config(), "rules", "+ping"),
	}
	run := func(f func(context.Context, target.User) error, u target.User) error {
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second) // less than the timeout of a command
		defer cancel()
		return f(ctx, u)
	}
	found := u
	found.Config = targettest.With(maps.Clone(u.Config), "host", hung.Addr().String())
	found.Config["sentinels"], found.Config["master"] = fmt.Sprint(servertest.Host, ":", sentinel.Port), "main"
	found.Admin = targettest.Login(db.User, db.Password)
	login := targettest.Login(sentinel.User, sentinel.Password)
	found.Admin["sentinel_username"], found.Admin["sentinel_password"] = login["username"], login["password"]
	if err := run(redis.NewUsers().Create, found); err != nil {
		t.Errorf("create with a sentinel and a hung host: %v", err)
	}
	db.Do(t, "REPLICAOF", servertest.Host, hung.Addr().(*net.TCPAddr).Port)
	db.Do(t, "ACL", "SETUSER", u.Name)
	if err := run(redis.NewUsers().Renew, u); err != nil {
		t.Errorf("renew at the replica of a hung primary: %v", err)
	}
	if err := run(redis.NewUsers().Drop, u); !errors.Is(err, target.ErrPartial) {
		t.Errorf("drop at the replica of a hung primary: %v, want ErrPartial", err)
	}
}
