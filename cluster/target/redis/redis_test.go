package redis_test

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

func TestRedis(t *testing.T) {
	t.Parallel()
	db := servertest.StartRedis(t)
	// Give the administrator only the privileges that rotation requires.
	db.Do(t, "ACL", "SETUSER", "rotator", "on", ">rotator-password",
		"+acl|getuser", "+acl|setuser", "+acl|deluser", "+acl|save", "+client|list", "+client|kill", "+client|setname")
	db.Do(t, "ACL", "SAVE")
	targettest.Target(t, func(t *testing.T) targettest.Subject {
		name := fmt.Sprintf("train'%d\\", targettest.NextID())
		db.Do(t, "ACL", "SETUSER", name, "on", ">first-password", "~iris:*", "+@read")
		db.Do(t, "ACL", "SAVE")
		return targettest.Subject{
			Kind: "redis", Target: redis.New(), Config: db.Config(),
			Admin: targettest.Login("rotator", "rotator-password"), First: targettest.Login(name, "first-password"),
			Login: func(v target.Value) error {
				return db.Login(string(v["username"].Reveal()), string(v["password"].Reveal()))
			},
			Server:  targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log},
			Overlap: true, External: true,
		}
	})
}

func TestOptions(t *testing.T) {
	targettest.Options(t, redis.New(), map[string]string{
		"":            "",
		"save=always": "option save",
	})
	for _, rules := range []string{
		"", "on +@all", "+@all >password", "nopass", "#0123", "~x:{{password}}", "~x:{{expires}}",
	} {
		if redis.NewUsers().Check(map[string]string{"host": "h", "rules": rules}) == nil {
			t.Errorf("rules %q are accepted", rules)
		}
	}
	if err := redis.NewUsers().Check(map[string]string{"host": "h", "rules": "~x:{{name}}:* +@read"}); err != nil {
		t.Error(err)
	}
}
