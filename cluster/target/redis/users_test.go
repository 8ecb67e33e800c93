package redis_test

import (
	"testing"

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
