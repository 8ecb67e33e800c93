package broker

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/upstreams"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/testenv"
)

func TestBroker(t *testing.T) {
	pg := servertest.StartPostgres(t)
	c := apitest.Start(t, apitest.Options{Leases: func(string) *lease.Engine {
		return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
	}})
	c.Vault("ml")
	var all sync.WaitGroup // the subtests mostly wait, so they all run concurrently
	var staging sync.Mutex
	for n, test := range map[string]func(*stage){
		"versions": testVersions, "drain": testDrain, "fresh": testFresh, "rejected": testRejected,
		"withdrawn": testWithdrawn,
		"tokens":    testTokens, "records": testRecords, "leased": testLeased, "moved": testMoved,
		"narrowed": testNarrowed, "ports": testPorts, "fields": testFields, "fixed": testFixedPort,
		"withheld": testWithheld, "slow": testSlowStart, "denied": testDeniedCredential,
	} {
		all.Go(func() {
			t.Run(n, func(t *testing.T) {
				test(func() *stage {
					staging.Lock()
					defer staging.Unlock()
					return newStage(t, c, pg, n)
				}())
			})
		})
	}
	all.Wait()
	t.Run("silence", func(t *testing.T) { testSilence(newStage(t, c, pg, "silence")) })
}

// The broker reports the old version of a secret as in use until the last connection with that
// version has closed.
func testVersions(s *stage) {
	first, second := must(s.connect()), must(s.connect())
	s.equal(s.inUse(), "[1]")
	old := s.upstreams[s.upstream()].current
	password := old.Fields["password"].Reveal()
	s.alter("password-2")
	s.store("password-2")
	third := must(s.connect())
	first.Close(s.Context())
	s.awaitState(func(*upstream) bool { return old.sessions == 1 })
	s.equal(s.report(s.Context()), nil)
	s.equal(s.inUse(), "[1]")
	s.equal(s.ask(second, "select user"), "versions")
	second.Close(s.Context())
	s.awaitUse("[2]")
	s.equal(strings.Trim(string(password), "\x00"), "")
	s.equal(s.Close(s.Context()), nil)
	s.equal(s.inUse(), "[]")
	s.awaitEnd(third)
}

// Optuna 5.1.0 reports a closed connection only as "AssertionError: Should not reach."
// (optuna/study/_optimize.py), so the broker says that it has closed one.
func testDrain(s *stage) {
	s.cfg.Drain = time.Millisecond
	idle, busy := must(s.connect()), must(s.connect())
	s.ask(busy, "begin")
	s.store("password-2")
	s.has(idle.WaitForNotification(s.Context()), "57P01")
	s.c.Await("a note", func() bool { return s.noted("closed an idle connection to ml/drain") })
	s.equal(s.ask(busy, "select 1"), "1")
	s.equal(s.inUse(), "[1]")
	s.equal(s.ask(busy, "commit"), "<nil>")
	s.awaitUse("[2]")
}

// The database server switches to the new password before the cluster publishes it.
func testFresh(s *stage) {
	s.field("url")
	s.alter("password-2")
	s.calls.Lock() // pause the broker's RPCs, or the old password could be reconfirmed before the new one is stored
	resume := sync.OnceFunc(s.calls.Unlock)
	defer resume()
	tried := make(chan error)
	go func() { tried <- s.try() }()
	s.c.Await("a rejected login", func() bool { return strings.Contains(s.pg.Log(s), `failed for user "fresh"`) })
	s.store("password-2")
	resume()
	s.equal(<-tried, nil)
}

func testRejected(s *stage) {
	s.alter("changed")
	s.equal(s.try() != nil, true)
	s.equal(s.Close(s.Context()), nil)
	s.has(s.records(), "connections so far 1, logins that the server rejected 1")
	// A job's failed logins must not make the broker fetch the credential from the cluster again.
	s.equal(strings.Count(s.records(), "through"), 1)
}

func testWithdrawn(s *stage) {
	open := must(s.connect())
	must(s.c.Engineer.Policies().DeletePolicy(s.Context(), &hizov1.DeletePolicyRequest{Name: s.name}))
	began := time.Now()
	s.awaitState(func(u *upstream) bool { return u.revoked })
	if took := time.Since(began); took > testenv.TimeLimit(time.Second) {
		s.Errorf("new connections were possible for %v", took)
	}
	s.has(s.try(), "was revoked")
	s.awaitEnd(open)
	s.awaitUse("[]")
	s.grant()
	s.awaitUse("[1]")
	s.equal(s.try(), nil)
}

// The request for the first credential continues after the caller has stopped waiting for it.
func testSlowStart(s *stage) {
	ref := must(name.ParseConnectReference(name.ConnectScheme + s.upstream().String()))
	done, cancel := context.WithCancel(s.Context())
	cancel()
	s.calls.Lock()
	_, err := s.Resolve(done, ref)
	s.calls.Unlock()
	s.has(err, "has not arrived yet")
	s.awaitUse("[1]")
	s.equal(s.try(), nil)
	s.equal(must(s.Resolve(done, ref)), s.field("url"))
}

// While an attempt to add an upstream is running, the denial of an earlier attempt stays in effect.
func TestDenialLastsUntilTheClusterResponds(t *testing.T) {
	done, cancel := context.WithCancel(t.Context())
	cancel()
	for _, c := range []struct {
		next   error
		denied bool
	}{
		{&client.Error{Reason: hizov1.ReasonPermissionDenied}, true},
		{&client.Error{Reason: client.ReasonUnreachable}, true},
		{&client.Error{Reason: hizov1.ReasonTarget}, false}, // access is restored, but the database is down
		{nil, false},
	} {
		b, n := New(Config{}), name.Upstream{Vault: "ml", Name: "db"}
		open := func(results ...error) error {
			b.adding[n] = make(chan error, 1)
			for _, err := range results {
				b.adding[n] <- err
			}
			_, err := b.open(done, n)
			return err
		}
		_ = open(&client.Error{Reason: hizov1.ReasonPermissionDenied})
		_ = open(c.next)
		if err := open(); err == nil || client.IsDenial(err) != c.denied {
			t.Errorf("after %#v: %v", c.next, err)
		}
	}
}

// A job learns why the cluster has denied the credential, although access to the upstream remains.
func testDeniedCredential(s *stage) {
	s.field("url")
	s.calls.Lock() // or the broker would fetch the credential again at once
	s.find(s.upstream()).stopIfDenied(&client.Error{Reason: hizov1.ReasonNotFound, Message: "no such lease role"})
	err := s.try()
	s.calls.Unlock()
	s.has(err, "has denied the credential of ml/denied: no such lease role")
	s.awaitState(func(u *upstream) bool { return u.current != nil })
	s.equal(s.try(), nil)
}

// Replacing the broker's token closes no session. Revoking its current token does.
func testTokens(s *stage) {
	open := must(s.connect())
	s.awaitState(func(u *upstream) bool { return u.latest.Version == 1 })
	id := must(s.c.Engineer.Identities().CreateSecretID(s.Context(),
		&hizov1.CreateSecretIDRequest{Workload: "ml/" + s.name}))
	auth := s.cfg.Cluster.Auth()
	next := must(auth.LoginWorkload(s.Context(), &hizov1.LoginWorkloadRequest{
		Workload: "ml/" + s.name, SecretId: id.SecretId, ClientKey: apitest.ClientKey(),
	}))
	old, replaced := s.token.Swap(next.Token).(string), time.Now()
	must(auth.Logout(client.WithToken(s.Context(), old), &hizov1.LogoutRequest{}))
	s.awaitState(func(u *upstream) bool { return u.confirmed.After(replaced) })
	s.equal(s.ask(open, "select 1"), "1")
	must(auth.Logout(s.Context(), &hizov1.LogoutRequest{}))
	s.awaitEnd(open)
	s.has(s.try(), "login is no longer valid")
}

func testRecords(s *stage) {
	s.has(s.ask(must(s.connect()), "show application_name"), "hizo "+s.id)
	s.equal(strings.Contains(s.records(), "opens"), false)
	s.put.RecordEach = true
	s.putUpstream()
	s.awaitState(func(u *upstream) bool { return u.current.RecordEach })
	must(s.connect())
	s.has(s.records(), "opens connection 2")
}

func testLeased(s *stage) {
	must(s.c.Engineer.Secrets().Put(s.Context(),
		&hizov1.PutRequest{Vault: "ml", Path: "admin", Fields: map[string][]byte{
			"username": []byte(s.pg.User), "password": []byte(s.pg.Password),
		}}))
	must(s.c.Engineer.Leases().PutRole(s.Context(), &hizov1.PutLeaseRoleRequest{
		Vault: "ml", Name: "db", Kind: "postgresql", Config: s.pg.Config(), Admin: "ml/admin", TtlSeconds: 600,
		MaxTtlSeconds: 1200,
	}))
	s.put.Secret, s.put.LeaseRole = "", "ml/db"
	s.putUpstream()
	user := func() string { return s.ask(must(s.connect()), "select session_user") }
	first := user()
	s.equal(user(), first)
	old := s.upstreams[s.upstream()].current
	s.pg.Exec(s, `ALTER USER "`+first+`" PASSWORD 'changed'`)
	second := user()
	s.equal(second != first, true)
	// The sessions that use the first lease are scheduled to close shortly before that lease
	// reaches its maximum lifetime.
	s.awaitState(func(*upstream) bool {
		margin := time.Unix(old.lease.Leases()[0].GetMaxExpiresUnix(), 0).Sub(old.drain.planned)
		s.equal(margin > 0 && margin <= 2*time.Minute, true)
		return true
	})
	awaitGone := func(users ...string) {
		s.c.Await(fmt.Sprint("the end of the users ", users), func() bool {
			return len(s.pg.Query(s, "select rolname from pg_roles where rolname = any(string_to_array($1, ','))",
				strings.Join(users, ","))) == 0
		})
	}
	must(s.c.Engineer.Policies().DeletePolicy(s.Context(), &hizov1.DeletePolicyRequest{Name: s.name}))
	// the first database user must be dropped too, because the job knows its password
	awaitGone(first, second)
	s.grant()
	s.awaitState(func(u *upstream) bool { return u.current != nil })
	third := user()
	s.equal(s.Close(s.Context()), nil)
	awaitGone(third)
}

// When an upstream's address changes, a client with a keep-alive connection is switched to the new
// server. The old server never sees the new credential.
func testMoved(s *stage) {
	var seen [2]atomic.Value
	move := func(i int) {
		server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			seen[i].Store(r.Header.Get("Authorization"))
		}))
		s.Cleanup(server.Close)
		s.put.Kind, s.put.Options = "http", map[string]string{
			"url": server.URL, "tls": "disable", "allow": "GET /**", "pass_prefix": "sk-",
		}
		s.putUpstream()
	}
	get := func() {
		resp := must(http.Get(s.field("url") + "/models"))
		must(io.Copy(io.Discard, resp.Body))
		resp.Body.Close()
		s.equal(resp.StatusCode, http.StatusOK)
	}
	move(0)
	get()
	s.equal(s.field("pass")[:3], "sk-")
	u := s.upstreams[s.upstream()]
	late := &connection{u: u, route: u.route}
	move(1)
	s.store("password-2")
	s.awaitUse("[2]")
	get()
	s.equal(seen[0].Load(), "Bearer password-1")
	s.equal(seen[1].Load(), "Bearer password-2")
	_, err := late.Acquire(s.Context(), nil)
	s.has(err, "has changed")
}

// Every response that contains the credential is reported to the user and in the audit log. Silent
// masking damages data, as in the uri module of Ansible 2.3.0.0 (ansible/ansible#24073).
func testWithheld(s *stage) {
	notes := make(chan string, 100)
	s.cfg.Note = func(format string, args ...any) { notes <- fmt.Sprintf(format, args...) }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"password-1":2}`)
	}))
	defer server.Close()
	s.put.Kind, s.put.Options = "http", map[string]string{"url": server.URL, "tls": "disable", "allow": "POST /a"}
	s.putUpstream()
	for range withheldBurst + 1 {
		must(http.Post(s.field("url")+"/a", "", nil)).Body.Close()
	}
	s.equal(s.Close(s.Context()), nil)
	s.equal(len(notes), withheldBurst+1)
	s.equal(<-notes, `hizo: ml/withheld: the response to POST "/a" contains the credential, which was masked`)
	s.has(s.records(), fmt.Sprint("responses with the credential withheld ", withheldBurst+1))
}

// A session that is never idle is still closed after access to its database is revoked.
func testNarrowed(s *stage) {
	busy := must(s.connect())
	s.ask(busy, "begin")
	old := s.upstreams[s.upstream()].current
	s.put.Options["database"] = "template1"
	s.putUpstream()
	s.awaitState(func(*upstream) bool { return !old.end.planned.IsZero() })
	s.equal(s.try() != nil, true)
	old.end.fire()
	s.awaitEnd(busy)
}

func testPorts(s *stage) {
	s.cfg.maxOfUser = 1
	connect := func(port, pass string) (*pgconn.PgConn, error) {
		return pgconn.Connect(s.Context(), fmt.Sprintf("host=%s port=%s password=%s dbname=postgres sslmode=disable",
			s.field("host"), port, pass))
	}
	port, pass := s.field("port"), s.field("pass")
	open := must(connect(port, pass))
	_, err := connect(port, pass)
	s.equal(err != nil, true)
	open.Close(s.Context())
	s.c.Await("a free slot, and a rejection of the real password", func() bool {
		_, err := connect(port, "password-1")
		return strings.Contains(fmt.Sprint(err), "SQLSTATE 28")
	})
	closed := must(s.Listen(s.Context(), s.upstream(), Listener{
		Open: loopback(0), Admit: func(net.Conn) (uint32, bool) { return 7, false },
	}))
	s.equal(closed["pass"] != pass, true)
	_, err = connect(closed["port"], closed["pass"])
	s.equal(err != nil, true)
}

// The value of each connection field, such as "url", does not depend on which other fields were
// resolved first. The values must suit real clients: pydantic 2.14 rejects a URL without a host
// (pydantic/pydantic#11023), and wandb 0.32 rejects a key of fewer than 40 characters.
// tools/connect/test_drivers.py tests the fields with real drivers.
func testFields(s *stage) {
	s.has(s.field("url"), "@127.0.0.1:") // before any other field has opened a port
	dir, pass, address := s.field("socket"), s.field("pass"), "127.0.0.1:"+s.field("port")
	s.equal(len(pass), 40)
	for field, want := range map[string]string{
		"url":                "postgresql://hizo:PASS@ADDRESS/postgres",
		"postgresql+pg8000":  "postgresql+pg8000://hizo:PASS@ADDRESS/postgres",
		"postgresql+asyncpg": "postgresql+asyncpg://hizo:PASS@ADDRESS/postgres?ssl=disable",
		"postgresql+psycopg": "postgresql+psycopg://hizo:PASS@ADDRESS/postgres?sslmode=disable",
		"jdbc":               "jdbc:postgresql://ADDRESS/postgres?user=hizo&password=PASS&assumeMinServerVersion=9.4",
		"socket_url":         "postgresql:///postgres?host=DIR&port=5432&user=hizo&sslmode=disable",
	} {
		s.equal(s.field(field), strings.NewReplacer("PASS", pass, "ADDRESS", address, "DIR", dir).Replace(want))
	}
	_, err := s.resolve("basic_url")
	s.has(err, "has no field #basic_url")
	for _, field := range []string{"socket:5432", "url:0", "url:65536", "url:", "url:05", "postgresql+", "password"} {
		_, err := s.resolve(field)
		s.has(err, "must be hizo-connect://")
	}
}

// uv 0.13.15 stores an index's port in uv.lock (observed), so a port can be fixed. It requires the
// pass. If another process has the port, the job must not start, or it would send its pass and its
// data to that process.
func testFixedPort(s *stage) {
	other := must(loopback(0)(""))
	_, port, _ := net.SplitHostPort(other.Addr().String())
	_, err := s.resolve("url:" + port)
	s.has(err, "name another port")
	other.Close()
	url := s.field("url:" + port)
	s.equal(url, "postgresql://hizo:"+s.field("pass")+"@127.0.0.1:"+port+"/postgres")
	s.equal(s.ask(must(pgconn.Connect(s.Context(), url)), "select user"), "fixed")
	_, err = pgconn.Connect(s.Context(), "postgresql://hizo@127.0.0.1:"+port+"/postgres")
	s.has(err, "28P01")
}

func testSilence(s *stage) {
	open := must(s.connect())
	s.awaitState(func(u *upstream) bool { return u.latest.Version == 1 })
	for _, n := range s.c.Nodes[1:] {
		s.c.Kill(n)
	}
	pass := func(d time.Duration) {
		s.awaitState(func(u *upstream) bool {
			u.confirmed = time.Time{}
			u.confirm(time.Now().Add(-d))
			return true
		})
	}
	pass(50 * time.Second)
	s.equal(s.try(), nil)
	pass(time.Minute)
	s.has(s.try(), "has not confirmed")
	pass(9 * time.Minute)
	s.equal(s.ask(open, "select 1"), "1")
	pass(10 * time.Minute)
	s.awaitEnd(open)
	s.c.Await("a note", func() bool { return s.noted("has not confirmed access for 10m") })
	s.c.Restart(s.c.Nodes[1])
	s.c.Await("new connections", func() bool { return s.try() == nil })
}

// The broker closes idle sessions as late as possible, and only if necessary, because some jobs
// cannot reconnect. For example, Optuna 5.1 leaves its connection idle during a trial, and loses
// the trial if the connection is closed (optuna/storages/_rdb/storage.py sets pool_pre_ping for
// MySQL only).
func TestIdleSessionsAreEndedLateAndOnlyWhereNeeded(t *testing.T) {
	const never = time.Duration(-1)
	synctest.Test(t, func(t *testing.T) {
		in := time.Now().Add
		for _, tc := range []struct {
			next        upstreams.Release
			drain, want time.Duration
		}{
			{upstreams.Release{Version: 2}, 0, never},
			{upstreams.Release{Version: 2}, time.Hour, time.Hour},
			{upstreams.Release{Version: 2, OldSessionsEnd: in(24 * time.Hour)}, 0, 24*time.Hour - 5*time.Minute},
			{upstreams.Release{Version: 2, OldSessionsEnd: in(24 * time.Hour)}, time.Hour, time.Hour},
			{upstreams.Release{Version: 2, OldSessionsEnd: in(10 * time.Minute)}, time.Hour, 9 * time.Minute},
			{upstreams.Release{Version: 2, OldSessionsEnd: in(5 * time.Second)}, 0, 0},
			{upstreams.Release{Version: 1, OldSessionsEnd: in(time.Hour), RecordEach: true}, time.Hour, never},
			{upstreams.Release{Version: 1, Secret: "ml/other"}, 0, time.Minute},
		} {
			old, got := newCredential(&upstreams.Release{Version: 1}, nil), never
			if old.replacedBy(newCredential(&tc.next, nil), tc.drain); !old.drain.planned.IsZero() {
				got = time.Until(old.drain.planned)
			}
			if got != tc.want {
				t.Errorf("%+v: got %v", tc, got)
			}
		}
	})
}
