package outage_test

import (
	"flag"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// simulate runs a test in simulated time, on three nodes whose seals share one fault. All sleeps in
// this file take no real time.
func simulate(t *testing.T, opts clustertest.Options, test func(t *testing.T, l *lab, seals *fault)) {
	idp := issuertest.New(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of closed connections run out
		seals := &fault{}
		opts.OpenSeal = seals.openSeal
		l := start(t, apitest.Options{Options: opts}, idp, false)
		t.Cleanup(seals.end)
		time.Sleep(10 * time.Second) // the nodes open their spare streams
		test(t, l, seals)
	})
}

// logLines collects the log of all nodes.
type logLines struct {
	mu    sync.Mutex
	lines []string
}

func (l *logLines) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

func (l *logLines) has(node, text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.lines, func(line string) bool {
		return strings.Contains(line, text) && strings.Contains(line, "node="+node)
	})
}

// checkReports checks that the leader can reach all members. It also checks that each node's seal
// is reported as failing, both by that node and by the leader, exactly if `failing` is true.
func (l *lab) checkReports(failing bool) {
	l.T.Helper()
	warnings := must(l.Login("alice").Cluster().Status(l.T.Context(), &hizov1.StatusRequest{})).GetWarnings()
	for _, m := range l.Leader().Status().Members {
		warned := slices.ContainsFunc(warnings, func(w string) bool { return strings.Contains(w, "seal of "+m.ID) })
		if m.UnreachableFor > 0 || m.Report.GetSealFailing() != failing || warned != failing {
			l.T.Fatalf("%s: unreachable for %v, seal failing: %v, warnings %q", m.ID, m.UnreachableFor,
				m.Report.GetSealFailing(), warnings)
		}
	}
	for _, n := range l.Nodes {
		// a node that cannot get the leader's position fails its readiness probe
		if _, err := n.LeaderPosition(l.T.Context()); err != nil || n.Status().SealHealth.Failing() != failing {
			l.T.Fatalf("%s: leader position: %v; seal: %+v", n.ID, err, n.Status().SealHealth)
		}
	}
}

var hour = flag.Bool("hour", false, "simulate an hour without seals, which takes about 30 s of CPU time")

// The seals of all nodes first hang, and then reject requests. Each phase lasts six minutes, or
// half an hour with the -hour flag.
func TestLongOutageOfSeals_Slow(t *testing.T) {
	// In each round the cluster is idle for longer than fsm.MaxClockStep.
	rounds, idle := []mode{hangs, refuses}, 6*time.Minute
	if *hour {
		rounds, idle = []mode{hangs, hangs, hangs, refuses, refuses, refuses}, 10*time.Minute
	}
	var log logLines
	// Use the WAN profile, because it sends fewer heartbeats. Heartbeats account for most of this
	// test's work.
	opts := clustertest.Options{Profile: cluster.WAN, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	simulate(t, opts, func(t *testing.T, l *lab, seals *fault) {
		leader, ctx := l.Leader(), t.Context()
		before, goroutines := leader.Status(), runtime.NumGoroutine()
		for _, m := range rounds {
			if o := seals.current.Load(); o == nil || o.mode != m {
				seals.begin(m)
			}
			session := l.As(must(l.Client().Auth().Login(ctx, &hizov1.LoginRequest{
				User: "alice", Password: []byte(apitest.Password), TtlSeconds: 4 * 60,
			})))
			time.Sleep(idle)
			if behind := time.Since(time.UnixMilli(leader.Store().Time())); behind > 2*time.Minute {
				t.Fatalf("the seal %s: cluster time is %v behind", m, behind)
			}
			_, err := session.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
			if apitest.Reason(err) != hizov1.ReasonUnauthenticated {
				t.Fatalf("the seal %s: an expired token: %v", m, err)
			}
			l.checkService()
			l.checkReports(true)
			// Allow some extra goroutines for the clients that this test leaves open.
			if now := runtime.NumGoroutine(); now > goroutines+400 || seals.hanging.Load() > 50 {
				t.Fatalf("the seal %s: %d goroutines became %d, and %d wait for a seal", m, goroutines, now,
					seals.hanging.Load())
			}
		}
		if now := leader.Status(); now.Deal != before.Deal || log.has(leader.ID, "resharing") {
			t.Error("the outage has triggered a reshare")
		}

		size := leader.Store().AuditSize()
		seals.end()
		time.Sleep(30 * time.Second)
		l.checkReports(false)
		if _, ok := leader.Store().CheckpointFrom(size); !ok {
			t.Error("no checkpoint covers the records of the outage")
		}
		if now := leader.Status(); !now.IsLeader || now.Term != before.Term {
			t.Errorf("the term went from %d to %d", before.Term, now.Term)
		}
		for _, n := range l.Nodes {
			if !log.has(n.ID, "the seal is not responding") || !log.has(n.ID, "the seal works again") {
				t.Errorf("%s has not logged the outage and its end", n.ID)
			}
		}
	})
}

// Each of these events happens while all seals are failing. It must either work without a seal, or
// wait for the seal while the cluster keeps serving.
func TestEventsWithoutSeals_Slow(t *testing.T) {
	events := map[string]func(t *testing.T, l *lab, seals *fault){
		"the leader crashes": func(_ *testing.T, l *lab, _ *fault) {
			l.Kill(l.Leader())
			time.Sleep(5 * time.Second)
			l.checkService()
			l.checkShutdown()
		},
		"an operator transfers leadership": func(t *testing.T, l *lab, _ *fault) {
			// The seals have only just failed, so the nodes still report their seals as healthy.
			leader := l.Leader()
			for _, to := range []string{"", "n1", "n2", "n3"} {
				if err := leader.TransferLeadership(t.Context(), to); err == nil || !leader.IsLeader() {
					t.Fatalf("leadership has moved to %q: %v", to, err)
				}
			}
			l.checkService()
		},
		"the root key is due for rotation": func(t *testing.T, l *lab, seals *fault) {
			generation := func() uint32 {
				cl, _ := l.Leader().Store().Cluster()
				return cl.RootGeneration
			}
			before := generation()
			must(l.Engineer.Keys().Rotate(t.Context(), &hizov1.RotateRequest{Subject: fsm.KeyRoot}))
			time.Sleep(20 * time.Second)
			l.checkService()
			seals.end()
			l.Await("the rotation", func() bool { return generation() > before })
			l.AwaitReady()
			l.checkService()
		},
	}
	for name, event := range events {
		for _, m := range []mode{hangs, refuses} {
			t.Run(name+"/"+string(m), func(t *testing.T) {
				simulate(t, clustertest.Options{}, func(t *testing.T, l *lab, seals *fault) {
					seals.begin(m)
					event(t, l, seals)
				})
			})
		}
	}
}
