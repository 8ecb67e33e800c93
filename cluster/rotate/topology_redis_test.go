package rotate_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/servertest"
)

type redisGroup = group[*servertest.Redis]

// atRedis runs a subtest with new accounts. The administrator has the permissions that
// docs/reference/rotation-targets.md lists.
func atRedis(t *testing.T, name string, servers []*servertest.Redis, test func(*testing.T, *redisGroup)) {
	t.Run(name, func(t *testing.T) {
		g := newGroup(t, redis.New(), servers)
		for _, s := range servers {
			for _, user := range s.Do(t, "ACL", "USERS").([]any) {
				// The Redis target remembers the servers that it has discovered in ACL users named
				// hizo-servers-*. Delete those users, so that each test starts with no known
				// servers.
				if strings.HasPrefix(fmt.Sprintf("%s", user), "hizo-servers-") {
					s.Do(t, "ACL", "DELUSER", user)
				}
			}
			s.Do(t, "ACL", "SETUSER", g.user, "on", ">first", "~iris:*", "+@read")
			s.Do(t, "ACL", "SETUSER", g.rotator, "on", ">first", "+acl|getuser", "+acl|setuser",
				"+acl|deluser", "+acl|save",
				"+client|list", "+client|kill", "+client|setname", "+info", "+cluster|nodes", "+acl|dryrun")
			s.Do(t, "ACL", "SAVE")
		}
		test(t, g)
	})
}

// redisReplicas starts a primary with two replicas.
func redisReplicas(t *testing.T) []*servertest.Redis {
	all := []*servertest.Redis{servertest.StartRedis(t), servertest.StartRedis(t), servertest.StartRedis(t)}
	redisFollow(t, all...)
	return all
}

// redisFollow makes the first server the primary of the others.
func redisFollow(t *testing.T, all ...*servertest.Redis) {
	for _, s := range all {
		s.Follow(t, all[0])
	}
}

// movingAddress simulates a virtual IP address. It returns a port that forwards each connection to
// the port number currently stored in the `to` argument.
func movingAddress(t *testing.T, to *atomic.Int64) (port string) {
	l, err := net.Listen("tcp", servertest.Host+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			if server, err := net.Dial("tcp", net.JoinHostPort(servertest.Host, fmt.Sprint(to.Load()))); err == nil {
				go pipe(server, client)
				go pipe(client, server)
			}
		}
	}()
	return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

func TestTopologyRedis(t *testing.T) {
	all := redisReplicas(t)
	a, b, c := all[0], all[1], all[2]
	try := func(name string, test func(*testing.T, *redisGroup)) {
		atRedis(t, name, all, test)
		redisFollow(t, all...)
	}
	try("replicas are found", func(t *testing.T, g *redisGroup) {
		users := func() string { return fmt.Sprintf("%s", a.Do(t, "ACL", "LIST")) }
		before := users()
		g.finds(target.Passed, strconv.Itoa(c.Port))
		if users() != before {
			t.Error("the dry run has changed the users")
		}
		g.run(t)
	})
	try("host is a replica", func(t *testing.T, g *redisGroup) {
		g.options = b.Config()
		g.run(t)
	})
	try("only a replica is named, and none may be found", func(_ *testing.T, g *redisGroup) {
		g.options = b.Config()
		g.options["servers"] = "named"
		g.rejected("is a replica")
	})
	try("no permission to find replicas", func(t *testing.T, g *redisGroup) {
		a.Do(t, "ACL", "SETUSER", g.rotator, "-info")
		g.rejected("needs +info")
	})
	try("no permission to save", func(t *testing.T, g *redisGroup) {
		g.at, g.trouble, g.rejection = "before apply", func() {
			a.Do(t, "ACL", "SETUSER", g.rotator, "-acl|save")
		}, "needs +acl|save"
		g.run(t)
		g.finds(target.Failed, g.rejection)
	})
	try("the administrator's account", func(_ *testing.T, g *redisGroup) { g.ownAccount() })
	try("reset", func(_ *testing.T, g *redisGroup) { g.resets() })
	try("reasons are told apart", func(t *testing.T, g *redisGroup) {
		a.Do(t, "ACL", "SETUSER", g.user, "off")
		g.stageFails("switched off")
		a.Do(t, "ACL", "SETUSER", g.user, "on", "nopass")
		g.stageFails("nopass")
		c.Do(t, "ACL", "DELUSER", g.user)
		g.stageFails("user " + g.user + " not found")
		strict := servertest.StartRedis(t)
		strict.Do(t, "CONFIG", "SET", "tls-auth-clients", "yes")
		g.options = strict.Config()
		g.stageFails("tls-auth-clients")
	})
	try("replicas store the password", func(_ *testing.T, g *redisGroup) {
		g.first = loginOf(a.User, a.Password)
		g.finds(target.Warning, "masterauth")
	})
	try("a replica has missed a rotation", func(t *testing.T, g *redisGroup) {
		b.Do(t, "ACL", "SETUSER", g.user, "resetpass", ">earlier")
		g.finds(target.Warning, "other passwords")
		g.rotate(g.attempt())
	})
	try("a replica is gone for good", func(t *testing.T, g *redisGroup) {
		_, err := g.target.Stage(t.Context(), g.attempt())
		g.must(err)
		g.stop(c)
		g.stageFails("option ignore")
		g.name("ignore", c)
		g.run(t)
	})
	try("the former primary is gone for good", func(t *testing.T, g *redisGroup) {
		g.name("host", a, b)
		g.stop(a)
		redisFollow(t, b, c)
		g.stageFails("option ignore")
		g.name("ignore", a)
		g.run(t)
	})
	try("lease behind an address that moves", func(t *testing.T, g *redisGroup) {
		var primary atomic.Int64
		primary.Store(int64(a.Port))
		g.options["port"], g.options["rules"] = movingAddress(t, &primary), "+ping"
		users := redis.NewUsers()
		u := g.lease(users)
		g.stop(a)
		redisFollow(t, b, c)
		primary.Store(int64(b.Port))
		if err := b.Login(u.Name, "first"); err != nil {
			t.Errorf("after the fail-over: %v", err)
		}
		later := g.lease(users)
		g.must(users.Renew(t.Context(), later))
		g.drops(users, u, target.ErrPartial)
		g.startAll()
		g.drops(users, u, nil)
		g.drops(users, later, nil)
		g.options = map[string]string{"host": servertest.Host, "port": g.options["port"], "ca": a.CA}
		g.run(t)
	})
}

// A replica can announce any address, so discovered addresses are not trusted blindly.
func TestTopologyRedisFoundAddresses(t *testing.T) {
	const other = "127.0.0.2"
	a, b := servertest.StartRedis(t), servertest.StartRedis(t, "--bind", servertest.Host, other,
		"--replica-announce-ip", other)
	b.Follow(t, a)
	for _, test := range []struct{ options, reason string }{
		{"tls=require", "gets no password"},
		{"tls=verify-full", "certificate"},
		{"server_name=localhost networks=10.0.0.0/8", "gets no password"},
		{"server_name=localhost", ""},
		{"tls=require networks=127.0.0.0/30", ""},
	} {
		atRedis(t, test.options, []*servertest.Redis{a, b}, func(t *testing.T, g *redisGroup) {
			for option := range strings.FieldsSeq(test.options) {
				name, value, _ := strings.Cut(option, "=")
				g.options[name] = value
			}
			if test.reason == "" {
				g.run(t)
				return
			}
			b.Do(t, "CONFIG", "RESETSTAT")
			g.stageFails(test.reason)
			if calls := fmt.Sprintf("%s", b.Do(t, "INFO", "commandstats")); !strings.Contains(calls,
				"cmdstat_auth:calls=1,") {
				t.Errorf("somebody other than this test has sent a password: %s", calls)
			}
		})
	}
}

func TestTopologyRedisTrouble(t *testing.T) {
	long(t)
	all := redisReplicas(t)
	a, b, c := all[0], all[1], all[2]
	try := func(name string, test func(*testing.T, *redisGroup)) {
		atRedis(t, name, all, test)
		redisFollow(t, all...)
	}
	for _, at := range callPoints {
		try("a replica stops "+at, func(t *testing.T, g *redisGroup) {
			if at == "before stage" { // the replica has not been discovered yet, so list it explicitly
				g.name("verify_at", c)
			}
			g.at, g.trouble, g.repair = at, func() { g.stop(c) }, g.startAll
			g.run(t)
		})
		try("the primary stops, and a replica takes over "+at, func(t *testing.T, g *redisGroup) {
			g.name("host", a, b)
			g.at, g.trouble = at, func() { g.stop(a); redisFollow(t, b, c) }
			g.repair = func() { g.startAll(); a.Follow(t, b) }
			g.run(t)
		})
	}
	for name, s := range map[string]*servertest.Redis{"the primary": a, "a replica": b} {
		for _, at := range []string{"before verify", "before retire"} {
			try(name+" loses the new password "+at, func(t *testing.T, g *redisGroup) {
				g.options["save"] = "none"
				g.finds(target.Warning, "save=none")
				g.name("host", all...)
				g.at, g.trouble = at, func() { g.stop(s); g.startAll() }
				g.run(t)
			})
		}
	}
	try("a lease ends while a server hangs", func(t *testing.T, g *redisGroup) {
		g.options["rules"] = "+ping"
		u := g.lease(redis.NewUsers())
		hanging := servertest.StartProxy(t, a.Port)
		hanging.Freeze(0)
		u.Config["host"] = fmt.Sprintf("%s:%d,%[1]s", servertest.Host, hanging.Port)
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		defer cancel()
		if err := redis.NewUsers().Drop(ctx, u); !errors.Is(err, target.ErrPartial) ||
			slices.Contains(g.login(loginOf(u.Name, "first")), nil) {
			t.Errorf("the user is not dropped at the other servers: %v", err)
		}
	})
	atRedis(t, "maxclients", []*servertest.Redis{servertest.StartRedis(t)}, func(t *testing.T, g *redisGroup) {
		s := g.servers[0]
		g.at = "before verify"
		g.trouble = func() {
			s.Hold(t, g.user, "first")
			s.Do(t, "CONFIG", "SET", "maxclients", 1)
			g.stageFails("maxclients")
		}
		g.repair = func() { g.stop(s); g.startAll() }
		g.run(t)
	})
}

func TestTopologyRedisSentinel(t *testing.T) {
	long(t)
	for _, at := range []string{"before stage", "before verify", "before retire"} {
		atRedis(t, "fail-over "+at, redisReplicas(t), func(t *testing.T, g *redisGroup) {
			old := g.servers[0]
			s := servertest.StartSentinel(t, "iris", old, g.servers[1:]...)
			g.options = map[string]string{
				"ca": s.CA, "master": "iris", "sentinels": fmt.Sprintf("%s:1,%[1]s:%d", servertest.Host, s.Port),
			}
			s.Do(t, "ACL", "SETUSER", "finder", "on", ">first", "+sentinel|master", "+sentinel|replicas")
			login := loginOf("finder", "first")
			g.admin["sentinel_username"], g.admin["sentinel_password"] = login["username"], login["password"]
			g.finds(target.Passed, strconv.Itoa(old.Port))
			g.at, g.repair = at, g.startAll
			g.trouble = func() {
				g.stop(old)
				s.Do(t, "SENTINEL", "FAILOVER", "iris")
				s.Await(t, fmt.Sprintf("name %s:%d", servertest.Host, old.Port), "SENTINEL", "REPLICAS", "iris")
			}
			g.run(t)
		})
	}
}

func TestTopologyRedisCluster(t *testing.T) {
	long(t)
	all := servertest.StartRedisCluster(t)
	atRedis(t, "nodes are found", all, func(t *testing.T, g *redisGroup) { g.run(t) })
	atRedis(t, "lease", all, func(_ *testing.T, g *redisGroup) {
		g.options["rules"] = "+ping"
		u := g.lease(redis.NewUsers())
		g.must(g.login(loginOf(u.Name, "first"))...)
		g.drops(redis.NewUsers(), u, nil)
	})
	atRedis(t, "fail-over", all, func(t *testing.T, g *redisGroup) {
		g.at, g.trouble = "before verify", func() {
			all[3].Do(t, "CLUSTER", "FAILOVER", "TAKEOVER")
			all[0].Await(t, "role:slave", "INFO", "replication")
		}
		g.run(t)
	})
	for _, at := range callPoints {
		atRedis(t, "a node stops "+at, all, func(t *testing.T, g *redisGroup) {
			g.at, g.trouble, g.repair = at, func() { g.stop(all[2]) }, g.startAll
			g.run(t)
		})
	}
}
