package chaos

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/testenv"
)

// TestMinority_Slow sends reads and writes to the last running node of three. They must fail within
// the client's timeout. After the others return, all acknowledged writes must still be there.
func TestMinority_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.must("", "vault", "create", "ml")
	for i := range 5 {
		l.must(fmt.Sprint("value ", i), "secret", "put", "ml/kept", "f=-", "--cas", fmt.Sprint(i))
	}
	for _, who := range []string{"leader", "follower"} {
		l.sub("the "+who+" is left", func(l *testbed) {
			left, gone := l.leader()
			if who == "follower" {
				left, gone[0] = gone[0], left
			}
			for _, n := range gone {
				n.end(syscall.SIGKILL)
			}
			const limit = 4 * time.Second // long enough to reach the remaining node on a busy machine
			for _, args := range [][]string{
				{"secret", "put", "ml/kept", "f=-", "--cas", "5"},
				{"secret", "get", "ml/kept", "--field", "f"},
			} {
				begin := time.Now()
				r := l.hizo("value 5", append([]string{"--timeout", limit.String()}, args...)...)
				if took := time.Since(begin); took > limit+testenv.TimeLimit(2*time.Second) {
					l.t.Errorf("%v: the response came after %v, the time given was %v", args, took, limit)
				}
				if r.out != "" {
					l.t.Errorf("%v: printed %q", args, r.out)
				}
				switch {
				case r.code == 2 && strings.Contains(r.err, "a majority of the nodes is running"):
				case r.code == 1 && args[1] == "get" && strings.Contains(r.err, "no response in time"):
				case r.code == 3 && args[1] == "put" && strings.Contains(r.err, "not known"):
				default:
					l.t.Errorf("%v: exit code %d: %s", args, r.code, r.err)
				}
			}
			l.awaitStatus("cluster.no-leader", "node.unreachable:"+gone[0].name, "node.unreachable:"+gone[1].name)
			if !left.running() {
				l.t.Errorf("%s has ended:\n%s", left.name, tail(left.log(), 12))
			}
			for _, n := range gone {
				n.start()
			}
			l.awaitUnsealed(l.nodes...)
			l.awaitStatus()
			got := l.must("", "secret", "get", "ml/kept", "--field", "f", "--version", "5")
			if got != "value 4" {
				l.t.Errorf("version 5, which was acknowledged, is %q", got)
			}
			// A write with an unknown outcome may or may not have taken effect. No other value is
			// possible.
			if got := l.must("", "secret", "get", "ml/kept", "--field", "f"); got != "value 4" && got != "value 5" {
				l.t.Errorf("the current value is %q", got)
			}
		})
	}
	l.must("", "audit", "verify")
}

// TestKilledLeader_Slow repeatedly kills the leader while clients write. All attempts of a write
// share one request ID. In the end every acknowledged write must exist exactly once.
func TestKilledLeader_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.must("", "vault", "create", "ml")

	w := l.startWriters(4)
	w.progress("writes come in")
	for kill := range 3 {
		leader, _ := l.leader()
		leader.end(syscall.SIGKILL)
		w.progress(fmt.Sprintf("writes go on after kill %d", kill+1))
		leader.start()
		l.awaitUnsealed(leader)
	}
	if w.stop(); t.Failed() {
		t.Log(l.logs())
		return
	}
	t.Logf("%d writes acknowledged after %d attempts", w.count.Load(), w.attempts.Load())
	for path, values := range w.written {
		versions, err := l.Secrets().Versions(l.ctx(), &hizov1.VersionsRequest{Vault: "ml", Path: path})
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		// A single writer wrote these values in sequence and knows each outcome, so no version may
		// be missing or duplicated.
		if len(versions.GetItems()) != len(values) {
			t.Errorf("%s: %d versions stored, %d writes acknowledged", path, len(versions.GetItems()), len(values))
		}
		for i, item := range versions.GetItems() {
			if item.GetVersion() != uint32(i+1) {
				t.Errorf("%s: version %d is at position %d", path, item.GetVersion(), i+1)
			}
			got, err := l.Secrets().Reveal(l.ctx(), &hizov1.RevealRequest{
				Vault: "ml", Path: path, Version: item.GetVersion(), Field: "f",
			})
			if err != nil {
				t.Errorf("%s version %d: %v", path, item.GetVersion(), err)
			} else if string(got.GetFields()["f"]) != values[item.GetVersion()] {
				t.Errorf("%s version %d is %q, acknowledged was %q", path, item.GetVersion(), got.GetFields()["f"],
					values[item.GetVersion()])
			}
		}
	}
	l.must("", "audit", "verify")
}

// writers are clients that write continuously, each to its own secrets. Every write must create the
// next version of its secret.
type writers struct {
	l               *testbed
	count, attempts atomic.Int64
	stop            func() // waits for the last writes

	mu      sync.Mutex
	written map[string]map[uint32]string // acknowledged values, by path and version
}

func (l *testbed) startWriters(n int) *writers {
	const perPath = 40 // stays below the 100 versions that a secret keeps
	var wg sync.WaitGroup
	var stopped atomic.Bool
	t, w := l.t, &writers{l: l, written: map[string]map[uint32]string{}}
	w.stop = func() { stopped.Store(true); wg.Wait() }
	t.Cleanup(w.stop)
	for writer := range n {
		wg.Go(func() {
			for i := 0; !stopped.Load(); i++ {
				path, value := fmt.Sprintf("w%d/%d", writer, i/perPath), fmt.Sprintf("value %d of %d", i, writer)
				ctx, cancel := context.WithTimeout(client.WithRequestID(t.Context(), client.NewRequestID()), waitTimeout)
				version, err := l.putUntilKnown(ctx, path, value, &w.attempts)
				cancel()
				if err != nil || version != uint32(i%perPath+1) {
					t.Errorf("%s is version %d: %v", value, version, err)
					return
				}
				w.mu.Lock()
				if version == 1 {
					w.written[path] = map[uint32]string{}
				}
				w.written[path][version] = value
				w.mu.Unlock()
				w.count.Add(1)
			}
		})
	}
	return w
}

// progress waits for 20 more writes.
func (w *writers) progress(what string) {
	w.l.t.Helper()
	since := w.count.Load()
	w.l.await(what, func() error {
		if now := w.count.Load(); now < since+20 {
			return fmt.Errorf("%d writes", now-since)
		}
		return nil
	})
}

// putUntilKnown puts a value, and retries with the same request ID until the outcome is known.
func (l *testbed) putUntilKnown(ctx context.Context, path, value string, attempts *atomic.Int64) (uint32, error) {
	for {
		attempts.Add(1)
		// The timeout is shorter than an election, so that the outcome of a write is often unknown.
		one, cancel := context.WithTimeout(ctx, time.Second)
		response, err := l.Secrets().Put(one, &hizov1.PutRequest{
			Vault: "ml", Path: path, Fields: map[string][]byte{"f": []byte(value)},
		})
		cancel()
		if err == nil {
			return response.GetVersion(), nil
		}
		_, unknown := errors.AsType[*client.UnknownOutcomeError](err)
		if !unknown && !client.IsReason(err, hizov1.ReasonNotLeader) &&
			!client.IsReason(err, client.ReasonUnreachable) && !client.IsReason(err, client.ReasonTimeout) &&
			!client.IsReason(err, hizov1.ReasonSealed) || ctx.Err() != nil {
			return 0, err
		}
	}
}
