package lease_test

import (
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/fsm"
)

// callers is the number of concurrent clients. Each waits for a response before it sends the next
// request.
const callers = 16

// BenchmarkLeasesExpire opens 100,000 leases, restarts a node, and lets all leases expire at the
// same moment, while callers read secrets. `make bench SCENARIO=leases` runs it once.
// HIZO_BENCH_LEASES changes the number.
func BenchmarkLeasesExpire(b *testing.B) {
	n := 100_000
	if text := os.Getenv("HIZO_BENCH_LEASES"); text != "" {
		var err error
		if n, err = strconv.Atoi(text); err != nil {
			b.Fatal(err)
		}
	}
	for b.Loop() {
		expire(b, n)
	}
}

func expire(b *testing.B, n int) {
	w := start(b, 3)
	before := w.restart()
	quiet := w.measureReads(func(elapsed time.Duration) bool { return elapsed < 5*time.Second })

	expires := w.now() + (40 * time.Minute).Milliseconds()
	begin := time.Now()
	var wg sync.WaitGroup
	work := make(chan struct{}, n)
	for range n {
		work <- struct{}{}
	}
	close(work)
	for range 128 {
		wg.Go(func() {
			for range work {
				w.open("db", expires)
			}
		})
	}
	wg.Wait()
	made := time.Since(begin)
	after := w.restart() // snapshots are taken every 4 MiB, so log replay does not dominate this time

	for w.now() <= expires {
		w.clock.Advance(min(4*time.Minute, time.Duration(expires-w.now()+1)*time.Millisecond))
		w.ok(fsm.Command{Principal: "node/n1", Body: &fsm.Tick{}})
	}
	begin = time.Now()
	var all time.Duration
	busy := w.measureReads(func(time.Duration) bool {
		if all == 0 && w.server.dropped.Load() >= int64(n) {
			all = time.Since(begin)
		}
		return all == 0
	})
	w.Await("no lease", func() bool { return w.left() == 0 })

	b.ReportMetric(0, "ns/op")
	b.Logf("%d leases, opened in %s (%.0f leases/s)", n, made.Round(time.Millisecond), float64(n)/made.Seconds())
	b.Logf("start of a node: %s without leases, %s with %d", before.Round(time.Millisecond),
		after.Round(time.Millisecond), n)
	b.Logf("other requests, %d callers: before            %s", callers, quiet)
	b.Logf("other requests, %d callers: while all expire  %s", callers, busy)
	b.Logf("all users dropped %s after they expired together (%.0f/s)", all.Round(time.Millisecond),
		float64(n)/all.Seconds())
}

// restart restarts a follower, and returns how long it takes to start and to catch up.
func (w *fixture) restart() time.Duration {
	w.t.Helper()
	leader := w.Leader()
	for _, n := range w.Nodes {
		if n != leader {
			w.Stop(n)
			begin := time.Now()
			w.Restart(n)
			target := leader.Store().Position().Index
			w.Await("the node to have caught up", func() bool { return n.Store().Position().Index >= target })
			took := time.Since(begin)
			w.AwaitReady()
			return took
		}
	}
	return 0
}

// latencies are the durations of requests.
type latencies []time.Duration

func (l latencies) String() string {
	slices.Sort(l)
	at := func(share float64) time.Duration { return l[int(share*float64(len(l)-1))].Round(10 * time.Microsecond) }
	return "p50 " + at(0.5).String() + ", p99 " + at(0.99).String() + ", longest " + at(1).String() + " of " +
		strconv.Itoa(len(l))
}

// measureReads reads a secret from `callers` concurrent clients for as long as `more` returns true,
// and returns the latencies.
func (w *fixture) measureReads(more func(elapsed time.Duration) bool) latencies {
	begin := time.Now()
	var mu sync.Mutex
	var all latencies
	stop := false
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			var own latencies
			for {
				mu.Lock()
				stop = stop || !more(time.Since(begin))
				ended := stop
				mu.Unlock()
				if ended {
					break
				}
				cmd := w.command("user/test", &fsm.ReadVersions{Refs: []fsm.Ref{{Vault: "ml", Path: "admin"}}})
				at := time.Now()
				for { // retry at the current leader, as clients do
					leader := w.Leader()
					if r, err := leader.Propose(w.t.Context(), cmd); err == nil && r.Code == fsm.CodeOK {
						break
					}
				}
				own = append(own, time.Since(at))
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, own...)
		})
	}
	wg.Wait()
	return all
}
