package redis_test

import (
	"fmt"
	"strings"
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

// Redis servers do not replicate users, so the dry run compares a user's permissions between
// servers. The comparison must include selectors (Redis 7.0) and databases (Valkey 9.1.0), which
// ACL GETUSER reports in separate fields.
func TestDryRunComparesAllPermissions(t *testing.T) {
	t.Parallel()
	first, second := servertest.StartRedis(t), servertest.StartRedis(t)
	rules := []string{"+get", "(+set ~iris:*)"}
	// Restrict the administrator to one database, if the server supports that. The dry run must
	// still work.
	if first.Try(first.User, first.Password, "ACL", "SETUSER", first.User, "db=3") == nil {
		rules = append(rules, "db=1")
	}
	for _, rule := range rules {
		first.Do(t, "ACL", "SETUSER", "train", "reset", "on", ">first", "+get")
		second.Do(t, "ACL", "SETUSER", "train", "reset", "on", ">first", "+get", rule)
		report := fmt.Sprint(redis.New().(target.DryRunner).DryRun(t.Context(), target.Attempt{
			Config: targettest.With(first.Config(), "verify_at", fmt.Sprint(servertest.Host, ":", second.Port)),
			Admin:  targettest.Login(first.User, first.Password), Old: targettest.Login("train", "first"),
		}))
		if strings.Contains(report, "other passwords or permissions") != (rule != "+get") ||
			strings.Contains(report, "{"+string(target.Failed)) {
			t.Errorf("with %s at one server: %s", rule, report)
		}
	}
}
