package outage_test

import (
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/redis"
)

// dependencies has an entry for each row of the table in docs/operate/outages.md. Each function
// starts a cluster, makes the dependency fail, and returns once the cluster has encountered the
// failure.
var dependencies = map[string]func(t *testing.T, f *fault, m mode) *lab{
	"Seals": func(t *testing.T, f *fault, m mode) *lab {
		l := startOne(t, apitest.Options{Options: clustertest.Options{OpenSeal: f.openSeal}})
		probes := must(observe.Listen(observe.Config{Listen: "127.0.0.1:0"}))
		defer probes.Close()
		probes.Attach(l.Leader().Node, nil)
		f.begin(m)
		l.Await("the node to notice", func() bool { return l.Leader().Status().SealHealth.Failing() })
		response := must(http.Get("http://" + probes.Addr() + "/metrics"))
		defer response.Body.Close()
		if !strings.Contains(string(must(io.ReadAll(response.Body))), "\nhizo_seal_healthy 0\n") {
			t.Error("the metric does not show the outage")
		}
		if r := probes.Readiness(); !r.Ready {
			t.Errorf("not ready: %v", r.Reasons)
		}
		return l
	},
	"DNS": func(t *testing.T, _ *fault, m mode) *lab {
		l := start(t, apitest.Options{}, issuertest.New(t), true)
		for _, n := range l.Nodes {
			n.Advertise = strings.Replace(n.Addr(), hostIP, n.ID+".test", 1)
			l.Restart(n)
		}
		l.AwaitReady()
		l.Await("all members to be known by name", func() bool {
			return !slices.ContainsFunc(l.Nodes, func(n *clustertest.Node) bool {
				return slices.ContainsFunc(n.Status().Members, func(m cluster.MemberStatus) bool {
					return strings.HasPrefix(m.PeerAddr, hostIP)
				})
			})
		})
		l.net.dns.begin(m)
		l.net.Reset()
		return l
	},
	"JWT issuers": func(t *testing.T, f *fault, m mode) *lab {
		l := startOne(t, apitest.Options{})
		l.checkService() // caches the keys
		uncached := issuertest.New(t)
		l.trust("uncached", uncached, true)
		f.begin(m)
		l.idp.SetHandler(f.serveHTTP)
		uncached.SetHandler(f.serveHTTP)
		login, ctx := l.Client().Auth().LoginToken, t.Context()
		if m == hangs {
			go func() { _, _ = login(ctx, l.jwt(uncached)) }()
		} else if _, err := login(ctx, l.jwt(uncached)); apitest.Reason(err) != hizov1.ReasonTarget {
			t.Errorf("an outage of the issuer is reported as: %v", err)
		}
		return l.awaitHit(f)
	},
	"The single sign-on provider": func(t *testing.T, f *fault, m mode) *lab {
		l, idp := startOne(t, apitest.Options{}), issuertest.NewProvider(t)
		must(l.Engineer.SSO().PutProvider(t.Context(), &hizov1.PutProviderRequest{Provider: &hizov1.SSOProvider{
			Url: idp.URL, ClientId: issuertest.ClientID, Ca: idp.CA, AllowLocal: true, DeviceCode: true,
		}}))
		f.begin(m)
		idp.SetHandler(f.serveHTTP)
		sso := l.Client().SSO()
		go func() { _, _ = sso.BeginDevice(t.Context(), &hizov1.BeginSSORequest{}) }()
		return l.awaitHit(f)
	},
	"S3 for backups": func(t *testing.T, f *fault, m mode) *lab {
		credentials := filepath.Join(t.TempDir(), "credentials")
		if err := os.WriteFile(credentials, []byte(s3Credentials), 0o600); err != nil {
			t.Fatal(err)
		}
		backups := must(scheduler.New(scheduler.Config{
			Schedule: schedule.Spec{Every: time.Hour},
			Destination: must(s3.Open(s3.Config{
				Endpoint: "https://" + f.listen(t, m), Region: "us-east-1", Bucket: "backups", Credentials: credentials,
			})),
		}))
		return startOne(t, withTask(backups.RunLeaderTask, nil)).awaitHit(f)
	},
	"S3 for the audit archive": func(t *testing.T, f *fault, m mode) *lab {
		l := startWithSinks(t)
		l.putSink(&hizov1.Sink{
			Name: "archive", Kind: "s3", Archive: true, LockForSeconds: 365 * 86400,
			Options: map[string]string{"url": "https://" + f.listen(t, m), "bucket": "audit"},
		}, s3Credentials)
		return l.awaitHit(f)
	},
	"Audit sinks": func(t *testing.T, _ *fault, m mode) *lab {
		l := startWithSinks(t)
		for kind := range sink.Kinds() {
			if kind == "file" || kind == "s3" {
				continue
			}
			f, scheme := &fault{}, "https://"
			credential := "token"
			if kind == "syslog" || kind == "relp" {
				scheme, credential = "tls://", ""
			}
			l.putSink(&hizov1.Sink{Name: kind, Kind: kind, Options: map[string]string{
				"url": scheme + f.listen(t, m),
			}}, credential)
			l.awaitHit(f)
		}
		return l
	},
	"Servers whose credentials Hizo rotates or leases": func(t *testing.T, f *fault, m mode) *lab {
		engine := rotate.New(rotate.Config{Targets: map[string]target.Target{"redis": redis.New()}})
		l := startOne(t, withTask(engine.RunLeaderTask, func(c *api.Config) { c.Rotations = engine }))
		host, port, _ := net.SplitHostPort(f.listen(t, m))
		for _, user := range []string{"admin", "cache"} {
			must(l.Engineer.Secrets().Put(t.Context(), &hizov1.PutRequest{
				Vault: "ml", Path: user, Fields: map[string][]byte{"username": []byte(user), "password": []byte("x")},
			}))
		}
		must(l.Engineer.Rotations().Set(t.Context(), &hizov1.SetRotationRequest{
			Vault: "ml", Path: "cache", Target: "redis", EverySeconds: 3600,
			Options: map[string]string{"host": host, "port": port, "admin": "ml/admin"},
		}))
		must(l.Engineer.Rotations().Run(t.Context(), &hizov1.RunRotationRequest{Vault: "ml", Path: "cache"}))
		return l.awaitHit(f)
	},
	"The trace collector": func(t *testing.T, f *fault, m mode) *lab {
		traces := must(observe.NewTraces(t.Context(), observe.TracesConfig{
			Endpoint: f.listen(t, m), Plaintext: true, Sample: 1,
		}))
		t.Cleanup(func() { _ = traces.Close(t.Context()) }) // must return, although spans are queued
		l := startOne(t, apitest.Options{Configure: func(c *api.Config) { c.Tracer = traces }})
		for range 5000 { // more spans than the queue holds
			_, end := traces.Begin(t.Context(), "filler", "")
			end(0)
		}
		return l.awaitHit(f)
	},
	// Nodes never contact a time server themselves, so this case simulates the effects of an
	// outage. The clocks drift apart while the time server is down, and all of them jump when it is
	// trusted again.
	"Time servers": func(t *testing.T, _ *fault, m mode) *lab {
		clocks := map[string]*clustertest.Clock{"n1": {}, "n2": {}, "n3": {}}
		l := start(t, apitest.Options{Options: clustertest.Options{Clocks: clocks}}, issuertest.New(t), true)
		leader := l.Leader()
		for id, clock := range clocks {
			if m == refuses {
				clock.Advance(6 * time.Minute)
			} else if id == leader.ID {
				clock.Advance(time.Minute)
			}
		}
		return l
	},
}

// Logins, reads, writes and shutdown keep working while any single dependency hangs or rejects
// requests.
func TestDependencies_Slow(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(dependencies)) {
		for _, m := range []mode{hangs, refuses} {
			t.Run(name+"/"+string(m), func(t *testing.T) {
				t.Parallel()
				f := &fault{}
				l := dependencies[name](t, f, m)
				defer f.end()
				l.checkService()
				l.checkShutdown()
			})
		}
	}
}

func TestEachDocumentedDependencyIsTested(t *testing.T) {
	var documented []string
	for line := range strings.Lines(string(must(os.ReadFile("../../docs/operate/outages.md")))) {
		if row, ok := strings.CutPrefix(line, "| **"); ok {
			name, _, _ := strings.Cut(row, "**")
			documented = append(documented, name)
		}
	}
	slices.Sort(documented)
	if tested := slices.Sorted(maps.Keys(dependencies)); !slices.Equal(documented, tested) {
		t.Errorf("documented: %q\ntested: %q", documented, tested)
	}
}

const s3Credentials = "[default]\naws_access_key_id = id\naws_secret_access_key = key\n"

// startOne starts a lab with one node, for dependencies that only the leader uses.
func startOne(t *testing.T, opts apitest.Options) *lab {
	opts.Nodes, opts.Development = 1, true // in development, changes of sinks take effect at once
	return start(t, opts, issuertest.New(t), true)
}

func withTask(task cluster.LeaderTask, configure func(*api.Config)) apitest.Options {
	return apitest.Options{Configure: configure, Options: clustertest.Options{
		LeaderTasks: func(string) []cluster.LeaderTask { return []cluster.LeaderTask{task} },
	}}
}

func startWithSinks(t *testing.T) *lab {
	engine := sink.New(sink.Config{Kinds: sink.Kinds(), Second: 20 * time.Millisecond})
	opts := withTask(engine.RunLeaderTask, func(c *api.Config) { c.Sinks = engine })
	opts.CheckpointEvery = 100 * time.Millisecond // an archive stores only signed records
	return startOne(t, opts)
}

func (l *lab) putSink(s *hizov1.Sink, credential string) {
	must(l.Engineer.Sinks().PutSink(l.T.Context(), &hizov1.PutSinkRequest{
		Sink: s, Credential: []byte(credential), Now: true,
	}))
}

func (l *lab) awaitHit(f *fault) *lab {
	l.T.Helper()
	l.Await("a call to the dependency", func() bool { return f.hits.Load() > 0 })
	return l
}

func (f *fault) serveHTTP(w http.ResponseWriter, r *http.Request) {
	f.fails(r.Context())
	w.WriteHeader(http.StatusServiceUnavailable)
}

// listen begins an outage, and returns the address of a TCP server that never responds. In the mode
// `hangs`, the server keeps connections open. In the mode `refuses`, it closes them immediately.
func (f *fault) listen(t *testing.T, m mode) string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	f.begin(m)
	t.Cleanup(func() {
		_ = l.Close()
		f.end()
	})
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				f.fails(context.Background())
				_ = c.Close()
			}()
		}
	}()
	return l.Addr().String()
}
