package rotate_test

import (
	"errors"
	"flag"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// This file is the conformance suite for topologies: a server with its replicas, poolers and
// proxies. The real engine rotates a secret there. Between any two steps, a job logs in at every
// server with the value that the cluster returns at that moment. Each kind of target has a file
// topology_KIND_test.go.

var allTopologies = flag.Bool("topologies", false,
	"run all topologies, not only the shortest of each kind (make e2e SUITE=topologies)")

// long skips a test unless the -topologies flag is set.
func long(t *testing.T) {
	t.Helper()
	if !*allTopologies {
		t.Skip("needs groups of postgresql, mariadb-server, redis-server or other servers: run make e2e SUITE=topologies")
	}
}

// topology is one test case: a set of servers, the target options, and an optional injected fault.
type topology struct {
	target  target.Target
	options map[string]string // target options, except "admin"
	admin   target.Value      // the administrator's credentials; nil if the account changes its own password
	first   target.Value      // credentials that are valid when the test begins

	// login logs in to every running server, as a job does. It returns one result per server.
	login func(target.Value) []error

	// trouble injects a fault. It is called once, when the rotation reaches the hook point named by
	// the `at` field (see points). repair is called after the next failed step. Both functions may
	// be nil.
	at              string
	trouble, repair func()

	// rejection is the text expected in the failure reason of a rotation that must fail without
	// publishing a new value. If it is empty, the rotation must succeed.
	rejection string
	// unproven is set if the node cannot log in with the old value after the expected failure. The
	// engine then cannot confirm that the old value works, so it keeps the new value instead of
	// destroying it.
	unproven bool
}

// run rotates the secret until the rotation finishes or fails. An injected fault may abort the
// rotation. In that case, the automatic retry must succeed, and one further rotation must succeed
// too.
func (l topology) run(t *testing.T) {
	t.Helper()
	w := newFixture(t)
	w.real = true
	w.putFields("db", l.first)
	options := fsm.NewTargetOptions(l.options).Map()
	if l.admin != nil {
		w.putFields("admin", l.admin)
		options[target.OptionAdmin] = "ml/admin"
	}
	if err := l.target.Check(options); err != nil {
		t.Fatal(err)
	}
	w.set("db", "tested", func(r *fsm.Rotation) { r.Options = fsm.NewTargetOptions(options) })
	one, single := l.target.(target.SingleValued)
	single = single && one.HoldsOneValue(options)
	job := func(when string) {
		if err := errors.Join(l.login(w.current("db"))...); err != nil {
			t.Errorf("%s, a job can't log in: %v", when, err)
		}
	}

	// The worker blocks at each hook point while this goroutine runs the checks, because only the
	// test's goroutine may call t.Fatal.
	arrived, resume, over := make(chan string), make(chan struct{}), make(chan struct{})
	e := rotate.New(rotate.Config{
		Targets: map[string]target.Target{"tested": l.target}, BackoffMin: 50 * time.Millisecond,
		BackoffMax: time.Second,
	})
	e.SetHook(func(point string) {
		select {
		case arrived <- point:
			<-resume
		case <-over:
		}
	})
	defer w.elect(e)()
	defer close(resume)
	defer close(over)

	// open is true while logins are allowed to fail: the account has a single password, the server
	// may already have the new one, and clients still get the old one.
	troubled, open := false, false
	repair := sync.OnceFunc(func() {
		if l.repair != nil {
			l.repair()
		}
	})
	attempt := func() fsm.RotationRecord {
		ended := len(w.history("db"))
		w.must(w.do(&fsm.RotationRun{Vault: "ml", Path: "db"}))
		for timeout := time.After(2 * time.Minute); ; {
			changed := w.store.Changed()
			if history := w.history("db"); len(history) > ended {
				open = false
				return newest(history)
			}
			select {
			case <-changed:
			case <-timeout:
				t.Fatalf("the rotation does not end: %+v", w.rotation("db"))
			case point := <-arrived:
				if troubled && w.rotation("db").Tries > 0 {
					repair()
				}
				if open = open && point != "recorded promote"; !open {
					job(point)
				}
				if point == l.at && !troubled {
					troubled = true
					l.trouble()
				}
				open = open || single && point == "before apply"
				resume <- struct{}{}
			}
		}
	}
	for round := range 2 {
		old, end := w.current("db"), attempt()
		if troubled {
			repair()
		}
		job("after the attempt")
		if l.rejection != "" {
			want := fsm.RotationAbandoned
			if l.unproven {
				want = fsm.RotationDropped
			}
			if end.State != want || !strings.Contains(end.Detail, l.rejection) {
				t.Errorf("the attempt ended in state %d with %q, want a rejection with %q", end.State,
					end.Detail, l.rejection)
			}
			break
		}
		if end.State == fsm.RotationAbandoned && troubled && round == 0 {
			end = attempt()
			job("after the second attempt")
		}
		if end.State != fsm.RotationRetired {
			t.Fatalf("rotation %d ended in state %d: %s", round+1, end.State, end.Detail)
		}
		for server, err := range l.login(old) {
			if err == nil {
				t.Errorf("rotation %d has finished, and server %d still accepts the old value", round+1, server+1)
			}
		}
	}
	if l.at != "" && !troubled {
		t.Errorf("the rotation never came to %q", l.at)
	}
	t.Log("topology tried") // make e2e SUITE=topologies counts these lines
}

// callPoints are the hook points at which a server outage can affect the rotation.
var callPoints = []string{"before stage", "before apply", "before verify", "before promote", "before retire"}

func newest(history []fsm.RotationRecord) (last fsm.RotationRecord) {
	for _, r := range history {
		if r.Number >= last.Number {
			last = r
		}
	}
	return last
}

// current returns the value that clients currently get for the secret at path.
func (w *fixture) current(path string) target.Value {
	w.t.Helper()
	head, _ := w.store.Secret("ml", path)
	data, _ := w.store.VersionData("ml", path, head.Current)
	bind := envelope.Bind{Cluster: w.keys.Cluster(), Vault: "ml", Path: path, Version: uint64(head.Current)}
	v, err := envelope.OpenValue(w.keys, bind, envelope.Sealed(data.Data))
	if err != nil {
		w.t.Fatal(err)
	}
	return v
}
