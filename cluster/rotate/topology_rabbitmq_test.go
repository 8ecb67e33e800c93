package rotate_test

import (
	"crypto/rand"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/rabbitmq"
	"github.com/hizo/hizo/cluster/target/servertest"
)

// rabbitAccounts creates two users without tags. Jobs log in over AMQP.
func rabbitAccounts(t *testing.T, mq *servertest.RabbitMQ) topology {
	name := `train /?"` + rand.Text()
	mq.AddUser(t, name, "first-password", "")
	mq.AddUser(t, name+"_b", rand.Text(), "")
	options := mq.Config()
	options["mode"], options["accounts"] = "alternating", name+","+name+"_b"
	return topology{
		target: rabbitmq.New(), options: options, admin: loginOf(mq.User, mq.Password), first: loginOf(name,
			"first-password"),
		login: func(v target.Value) []error { return []error{mq.Login(apiUser(v), password(v))} },
	}
}

// rabbitPaths returns the names of both accounts, escaped for a URL.
func rabbitPaths(l topology) (a, b string) {
	a = url.PathEscape(apiUser(l.first))
	return a, a + "_b"
}

func TestTopologyRabbitMQ(t *testing.T) {
	t.Parallel()
	mq := servertest.StartRabbitMQ(t)
	s := apiService{
		kind: "rabbitmq", server: &mq.API, account: func(t *testing.T) topology { return rabbitAccounts(t, mq) },
	}
	s.common(t)
	t.Run("differences are shown and kept", func(t *testing.T) {
		l := s.account(t)
		_, b := rabbitPaths(l)
		mq.AddUser(t, apiUser(l.first)+"_b", rand.Text(), "monitoring,celery")
		mq.Do(t, "PUT", "/api/permissions/%2F/"+b, map[string]any{"configure": "", "write": "", "read": "^iris"})
		mq.Do(t, "PUT", "/api/topic-permissions/%2F/"+b, map[string]any{
			"exchange": "amq.topic", "write": "", "read": "^iris",
		})
		mq.Do(t, "PUT", "/api/user-limits/"+b+"/max-channels", map[string]any{"value": 5})
		found := apiFindings(t, l, target.Warning)
		for _, part := range []string{"tags", "permissions", "topic permissions", "limits"} {
			if !strings.Contains(found, "differ in their "+part) {
				t.Errorf("no warning of the %s: %q", part, found)
			}
		}
		works := mq.Hold(t, apiUser(l.first), password(l.first))
		l.run(t)
		tags, read := mq.Do(t, "GET", "/api/users/"+b, nil)["tags"], mq.Do(t, "GET", "/api/permissions/%2F/"+b,
			nil)["read"]
		if err := works(); fmt.Sprint(tags) != "[monitoring celery]" || read != "^iris" || err != nil {
			t.Errorf("after two rotations: tags %v, may read %v, open connection: %v", tags, read, err)
		}
	})
	t.Run("the other account can't enter the virtual host", func(t *testing.T) {
		l := s.account(t)
		_, b := rabbitPaths(l)
		mq.Do(t, "DELETE", "/api/permissions/%2F/"+b, nil)
		apiRejected(t, l, "no permissions in a virtual host")
	})
	t.Run("the other account is missing", func(t *testing.T) {
		l := s.account(t)
		l.options["accounts"] += "x"
		apiRejected(t, l, "knows no user")
	})
	t.Run("the administrator is one of the accounts", func(t *testing.T) {
		l := s.account(t)
		l.options["accounts"] = apiUser(l.first) + "," + mq.User
		apiRejected(t, l, "administrator's own account")
	})
	t.Run("the administrator lacks the tag", func(t *testing.T) {
		l := s.account(t)
		mq.AddUser(t, "watcher", "watcher-password", "monitoring")
		l.admin = loginOf("watcher", "watcher-password")
		apiRejected(t, l, "needs the tag administrator")
	})
	t.Run("a host rule shuts the node out of the current account", func(t *testing.T) {
		l := s.account(t)
		mq.AddUser(t, "local", "local-password", "")
		l.options = servertest.StartRemoteProxy(t, mq.Port).Config(l.options)
		l.first = loginOf("local", "local-password")
		apiRejected(t, l, "loopback_users")
	})
	t.Run("a host rule shuts the node out of the other account", func(t *testing.T) {
		l := s.account(t)
		mq.AddUser(t, "local", "local-password", "")
		l.options = servertest.StartRemoteProxy(t, mq.Port).Config(l.options)
		l.options["accounts"], l.rejection = apiUser(l.first)+",local", "loopback_users"
		l.run(t)
	})
	t.Run("connection limit", func(t *testing.T) {
		l := s.account(t)
		a, b := rabbitPaths(l)
		for _, name := range []string{a, b} {
			mq.Do(t, "PUT", "/api/user-limits/"+name+"/max-connections", map[string]any{"value": 0})
		}
		l.login = func(v target.Value) []error {
			if err := mq.Login(apiUser(v), password(v)); err == nil ||
				!strings.Contains(err.Error(), "connection limit") {
				return []error{
					fmt.Errorf("the login does not end at the limit, which is checked after the password: %w", err),
				}
			}
			return []error{nil}
		}
		l.run(t)
	})
	t.Run("description", func(t *testing.T) {
		long(t)
		described := apiService{kind: "http-key", server: &mq.API, account: func(t *testing.T) topology {
			l := s.account(t)
			l.target = httpKey
			l.options = map[string]string{
				"description": "rabbitmq", "url": servertest.URL(mq.Port), "ca": mq.CA,
				"accounts": l.options["accounts"],
			}
			return l
		}}
		described.common(t)
		t.Run("tags would be lost", func(t *testing.T) {
			l := described.account(t)
			mq.AddUser(t, apiUser(l.first), password(l.first), "monitoring")
			apiRejected(t, l, "GET /api/users/{account.username}")
		})
	})
	t.Run("stopped", s.stoppedAtEveryStep)
	t.Run("two nodes", func(t *testing.T) { rabbitCluster(t, mq) })
}

func rabbitCluster(t *testing.T, mq *servertest.RabbitMQ) {
	long(t)
	second, down := mq.Join(t, "second"), false
	both := func(t *testing.T) topology {
		l := rabbitAccounts(t, mq)
		l.options["host"] = fmt.Sprintf("%s:%d,%[1]s", servertest.Host, second.Port)
		atFirst := l.login
		l.login = func(v target.Value) []error {
			if down {
				return atFirst(v)
			}
			return append(atFirst(v), second.Login(apiUser(v), password(v)))
		}
		return l
	}
	t.Run("both run", func(t *testing.T) { both(t).run(t) })
	t.Run("fail-over", func(t *testing.T) {
		l := both(t)
		l.at, l.trouble = "before apply", func() { down = true; second.Stop(t) }
		l.run(t)
	})
	t.Run("the rotation waits for verify_at", func(t *testing.T) {
		down = true
		second.Stop(t)
		l := both(t)
		l.options["verify_at"] = fmt.Sprintf("%s:%d", servertest.Host, second.Port)
		login := l.login
		l.login = func(v target.Value) []error {
			if down && password(v) != password(l.first) {
				t.Error("the new value is handed out while the node is down")
			}
			return login(v)
		}
		l.at, l.trouble, l.repair = "before verify", func() {}, func() { down = false; second.Start(t) }
		l.run(t)
	})
}
