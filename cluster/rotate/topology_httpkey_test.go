package rotate_test

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// These servers are slow to start, so the target conformance suite also runs in this file, reusing
// the servers of the topology tests.

var httpKey = httpkey.New(target.Guard{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})

// apiService is a test server with an HTTP API. Its account function returns a topology with new
// accounts.
type apiService struct {
	kind    string
	server  *servertest.API
	account func(*testing.T) topology
	keys    func(testing.TB, topology) int // counts the account's keys; nil unless the service generates keys
}

// conforms runs the target conformance suite. It simulates an outage by cutting connections;
// stoppedAtEveryStep stops the real server.
func (s apiService) conforms(t *testing.T) {
	through := func(config map[string]string, port int) map[string]string {
		if config["url"] == "" {
			return (&servertest.Proxy{Port: port}).Config(config)
		}
		config = maps.Clone(config)
		config["url"] = servertest.URL(port)
		return config
	}
	targettest.Target(t, func(t *testing.T) targettest.Subject {
		l, proxy := s.account(t), servertest.StartProxy(t, s.server.Port)
		return targettest.Subject{
			Kind: s.kind, Target: l.target, Config: through(l.options, proxy.Port), Through: through, Admin: l.admin,
			First: l.first,
			Login: func(v target.Value) error { return errors.Join(l.login(v)...) },
			Server: targettest.Server{
				Port: s.server.Port, Log: s.server.Log, Stop: func(testing.TB) {
					proxy.Cut(0)
				}, Start: func(testing.TB) { proxy.Thaw() },
			},
			Overlap: true, External: true, Sessionless: true, ServerGenerates: s.keys != nil,
			Count: func(t testing.TB) int { return s.keys(t, l) },
		}
	})
}

// leaderKilled tests killing the leader at each point between two steps of a rotation. A job must
// be able to log in at that moment, and the next leader must finish the rotation.
func (s apiService) leaderKilled(t *testing.T) {
	l, w := s.account(t), newFixture(t)
	w.real = true
	w.putFields("db", l.first)
	w.putFields("admin", l.admin)
	l.options[target.OptionAdmin] = "ml/admin"
	w.set("db", s.kind, func(r *fsm.Rotation) { r.Options = fsm.NewTargetOptions(l.options) })
	targets := map[string]target.Target{s.kind: l.target}
	logsIn := func(v target.Value) error { return errors.Join(l.login(v)...) }
	for _, at := range points {
		old, before := w.current("db"), newest(w.history("db")).Number
		w.must(w.do(&fsm.RotationRun{Vault: "ml", Path: "db"}))
		ctx, cancel := context.WithTimeout(t.Context(), servertest.Timeout)
		first, term := engine(targets), w.newTerm()
		dieAt(first, at, cancel)
		first.RunLeaderTask(ctx, nil, cluster.NewTerm(leader{w, term}, term, time.Now))
		if !errors.Is(ctx.Err(), context.Canceled) {
			t.Fatalf("the leader never came to %q: %s", at, w.rotation("db").Failure)
		}
		if err := logsIn(w.current("db")); err != nil {
			t.Fatalf("killed %s: a job can't log in: %v", at, err)
		}
		stop := w.elect(engine(targets))
		w.await("the end of the rotation", func() bool { return newest(w.history("db")).Number > before })
		stop()
		if err := logsIn(w.current("db")); err != nil || logsIn(old) == nil ||
			newest(w.history("db")).State != fsm.RotationRetired {
			t.Fatalf("killed %s: new value: %v; old value: %v; %+v", at, err, logsIn(old), newest(w.history("db")))
		}
		if s.keys != nil && s.keys(t, l) != 1 {
			t.Fatalf("killed %s: the account has %d keys", at, s.keys(t, l))
		}
	}
}

// stoppedAtEveryStep stops the server before each step that calls it, and starts it after the step
// has failed.
func (s apiService) stoppedAtEveryStep(t *testing.T) {
	long(t)
	for _, at := range []string{"before stage", "before apply", "before verify", "before retire"} {
		t.Run(at, func(t *testing.T) {
			l, down := s.account(t), false
			login := l.login
			l.login = func(v target.Value) []error {
				if down {
					return nil
				}
				return login(v)
			}
			l.at, l.trouble, l.repair = at, func() {
				down = true
				s.server.Stop(t)
			}, func() { down = false; s.server.Start(t) }
			l.run(t)
		})
	}
}

// common runs the tests that apply to every service, except for those that stop the server.
func (s apiService) common(t *testing.T) {
	t.Run("conformance", s.conforms)
	t.Run("leader killed", s.leaderKilled)
	t.Run("one server", func(t *testing.T) {
		l := s.account(t)
		if bad := apiFindings(t, l, target.Failed, target.Warning); bad != "" {
			t.Error(bad)
		}
		l.run(t)
	})
	t.Run("the secret is out of step", func(t *testing.T) {
		l := s.account(t)
		a := apiAttempt(l)
		a.Old["password"] = secret.Copy([]byte("something-else"))
		if _, err := l.target.Stage(t.Context(), a); !errors.Is(err, target.ErrRejected) ||
			!errors.Is(err, target.ErrPermanent) {
			t.Fatalf("stage: %v", err)
		}
		a.Reset = true
		if err := errors.Join(l.login(apiRotate(t, l, a).New)...); err != nil {
			t.Fatalf("after a reset: %v", err)
		}
	})
}

func apiAttempt(l topology) target.Attempt {
	return target.Attempt{
		ID: uuid.Must(uuid.NewV7()), Vault: "ml", Path: "db", Config: l.options, Admin: l.admin,
		Old: maps.Clone(l.first),
	}
}

// apiRotate runs the steps of one rotation directly on the target, without the engine.
func apiRotate(t *testing.T, l topology, a target.Attempt) target.Attempt {
	t.Helper()
	var err error
	a.New, err = l.target.Stage(t.Context(), a)
	if err := errors.Join(err, l.target.Apply(t.Context(), a), l.target.Verify(t.Context(), a),
		l.target.Retire(t.Context(), a)); err != nil {
		t.Fatal(err)
	}
	return a
}

// apiFindings runs a dry run, and returns the findings that have one of the given results, one per
// line.
func apiFindings(t *testing.T, l topology, results ...target.Result) string {
	var lines []string
	for _, f := range l.target.(target.DryRunner).DryRun(t.Context(), apiAttempt(l)).Findings {
		if slices.Contains(results, f.Result) {
			lines = append(lines, f.Text)
		}
	}
	return strings.Join(lines, "\n")
}

// apiRejected checks that both the dry run and the rotation fail with the given reason.
func apiRejected(t *testing.T, l topology, reason string) {
	t.Helper()
	if found := apiFindings(t, l, target.Failed); !strings.Contains(found, reason) {
		t.Errorf("the dry run finds %q, want %q", found, reason)
	}
	l.rejection = reason
	l.run(t)
}

func apiUser(v target.Value) string { return string(v["username"].Reveal()) }

func etcdService(members []*servertest.Etcd) apiService {
	etcd := members[0]
	return apiService{kind: "http-key", server: &etcd.API, account: func(t *testing.T) topology {
		name := `train "\{name}` + rand.Text()
		etcd.Do(t, "POST", "/v3/auth/user/add", map[string]any{"name": name, "password": "first-password"})
		etcd.Do(t, "POST", "/v3/auth/user/add", map[string]any{"name": name + "_b", "password": rand.Text()})
		return topology{
			target: httpKey, admin: loginOf(etcd.User, etcd.Password), first: loginOf(name, "first-password"),
			options: map[string]string{
				"description": "etcd", "url": servertest.URL(etcd.Port), "ca": etcd.CA,
				"accounts": name + "," + name + "_b",
			},
			login: func(v target.Value) (results []error) {
				for _, m := range members {
					results = append(results, m.Login(apiUser(v), password(v)))
				}
				return results
			},
		}
	}}
}

func TestTopologyEtcd(t *testing.T) {
	t.Parallel()
	s := etcdService(servertest.StartEtcd(t, 1))
	s.common(t)
	t.Run("the administrator is one of the accounts", func(t *testing.T) {
		l := s.account(t)
		l.options["accounts"] = apiUser(l.first) + ",root"
		apiRejected(t, l, "administrator's own account")
	})
	t.Run("the other account is missing", func(t *testing.T) {
		l := s.account(t)
		l.options["accounts"] += "x"
		apiRejected(t, l, "POST /v3/auth/user/get")
	})
	t.Run("stopped", s.stoppedAtEveryStep)
	t.Run("three members", func(t *testing.T) {
		long(t)
		etcdService(servertest.StartEtcd(t, 3)).account(t).run(t)
	})
}

func TestTopologyJupyterHub(t *testing.T) {
	long(t)
	t.Parallel()
	hub := servertest.StartJupyterHub(t)
	token := func(t *testing.T, user string) target.Value {
		response := hub.Do(t, "POST", "/hub/api/users/"+user+"/tokens", map[string]any{"note": "made by hand"})
		v := loginOf(user, response["token"].(string))
		v["key_id"] = secret.Copy([]byte(response["id"].(string)))
		return v
	}
	s := apiService{kind: "http-key", server: &hub.API}
	s.keys = func(t testing.TB, l topology) int {
		return len(hub.Do(t, "GET", "/hub/api/users/"+apiUser(l.first)+"/tokens", nil)["api_tokens"].([]any))
	}
	s.account = func(t *testing.T) topology {
		user := strings.ToLower(rand.Text())
		hub.Do(t, "POST", "/hub/api/users/"+user, nil)
		return topology{
			target: httpKey, admin: target.Value{"token": secret.Copy([]byte(hub.Token))}, first: token(t, user),
			options: map[string]string{"description": "jupyterhub", "url": servertest.URL(hub.Port), "ca": hub.CA},
			login:   func(v target.Value) []error { return []error{hub.Login(password(v))} },
		}
	}
	s.common(t)
	t.Run("the first key has no id", func(t *testing.T) {
		l := s.account(t)
		delete(l.first, "key_id")
		apiRejected(t, l, "in the field key_id")
	})
	t.Run("the key is the administrator's", func(t *testing.T) {
		l := s.account(t)
		l.admin["token"] = l.first["password"]
		apiRejected(t, l, "administrator's own account")
	})
	t.Run("keys of people, other secrets and other clusters stay", func(t *testing.T) {
		l := s.account(t)
		otherPath, otherCluster := apiAttempt(l), apiAttempt(l)
		otherPath.Path, otherPath.Old = "other", token(t, apiUser(l.first))
		otherCluster.Cluster[0], otherCluster.Old = 1, token(t, apiUser(l.first))
		others := []target.Value{
			token(t, apiUser(l.first)), apiRotate(t, l, otherPath).New, apiRotate(t, l, otherCluster).New,
		}
		apiRotate(t, l, apiAttempt(l))
		for i, v := range others {
			if err := hub.Login(password(v)); err != nil {
				t.Errorf("key %d: %v", i, err)
			}
		}
	})
	t.Run("two accounts whose keys the service makes", func(t *testing.T) {
		l := s.account(t)
		l.options["accounts"] = apiUser(l.first) + "," + apiUser(s.account(t).first)
		l.options["description"] = `
admin: {Authorization: "token {admin.token}"}
make: {do: "POST /hub/api/users/{new.username}/tokens", take: {new.password: /token, new.id: /id}}
proof: {do: GET /hub/api/user, headers: {Authorization: "token {key.password}"}, ok: [200], rejected: [403]}
end: {do: "DELETE /hub/api/users/{old.username}/tokens/{old.id}"}`
		l.run(t)
	})
	t.Run("an id is used again", func(t *testing.T) {
		l := s.account(t)
		a := apiAttempt(l)
		var err error
		a.New, err = httpKey.Stage(t.Context(), a)
		if err := errors.Join(err, httpKey.Fence(t.Context(), a)); err != nil {
			t.Fatal(err)
		}
		next := token(t, apiUser(l.first))
		if !next["key_id"].Equal(a.New["key_id"]) {
			t.Fatal("the hub did not use the id again")
		}
		if err := errors.Join(httpKey.Fence(t.Context(), a), hub.Login(password(next))); err != nil {
			t.Fatalf("after a second fence: %v", err)
		}
	})
	t.Run("stopped", s.stoppedAtEveryStep)
}
