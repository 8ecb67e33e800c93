// Package overload tests a cluster that gets more requests than it can serve (Run), and a cluster
// with little CPU time or a slow network (RunSlow).
package overload

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// Run fails if a result is outside these limits.
const (
	minGoodput  = 0.8 // goodput under overload, as a fraction of the peak
	maxRecovery = 5 * time.Second
)

// load sends requests to a cluster, and counts those that succeed before their deadline.
type load struct {
	clients  []*client.Client
	deadline time.Duration
}

// Run measures goodput, which is the rate of requests that succeed within their deadline. The
// nodes' CPU time is throttled, so that a load generator on the same machine can send several times
// more requests than the nodes can serve.
func Run(ctx context.Context, args []string) (err error) {
	cfg := testbed.Config{Nodes: 3, HSM: "software", Loopback: true}
	flags := harness.NewFlags("overload", &cfg)
	clients := flags.Int("clients", 64, "number of clients, each with its own connection")
	factor := flags.Int("factor", 5, "offered load, as a multiple of the peak goodput")
	seconds := flags.Int("seconds", 20, "duration of the overload")
	cpu := flags.Duration("cpu", 10*time.Millisecond, "how long the nodes run in every 100 ms")
	l := &load{}
	flags.DurationVar(&l.deadline, "deadline", 2*time.Second, "deadline of each request")
	_ = flags.Parse(args)
	c, err := testbed.Launch(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "bench"}); err != nil {
		return err
	}
	for i := range *clients {
		cl, err := c.Client(c.Token())
		if err != nil {
			return err
		}
		defer cl.Close()
		l.clients = append(l.clients, cl)
		if err := put(ctx, cl, i); err != nil {
			return err
		}
	}
	defer testbed.Throttle(c.Nodes, *cpu, true)()
	// Keep the load generator from starving the nodes of CPU time.
	debug.SetGCPercent(400)
	if out, err := exec.CommandContext(ctx, "bash", "-c", `cd /proc/$PPID/task && renice 19 *`).CombinedOutput(); err != nil {
		return fmt.Errorf("renice: %w: %s", err, out)
	}

	peak := 0
	for _, callers := range []int{128, 256, 512, 1024} {
		rate := l.measureCapacity(ctx, callers, 6*time.Second)
		fmt.Printf("%5d callers: %5d requests/s\n", callers, rate)
		peak = max(peak, rate)
	}
	const after = 10 // seconds of normal load after the overload
	rates := make([]int, *seconds+after)
	for i := range rates {
		if rates[i] = peak / 2; i < *seconds {
			rates[i] = *factor * peak
		}
	}
	return report(l.offer(ctx, rates), *seconds, peak)
}

func put(ctx context.Context, c *client.Client, i int) error {
	return testbed.Put(ctx, c, "bench", fmt.Sprint("s", i), "value", make([]byte, 128))
}

// send sends request number i, and reports whether it succeeded. One in eleven is a write.
func (l *load) send(ctx context.Context, i int) bool {
	ctx, cancel := context.WithTimeout(ctx, l.deadline)
	defer cancel()
	n := i % len(l.clients)
	if i%11 == 0 {
		return put(ctx, l.clients[n], n) == nil
	}
	_, err := l.clients[n].Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "bench", Path: fmt.Sprint("s", n)})
	return err == nil
}

// measureCapacity returns the number of successful requests per second under a closed-loop load, in
// which each caller waits for its response before sending the next request.
func (l *load) measureCapacity(ctx context.Context, callers int, duration time.Duration) int {
	var next, good atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for range callers {
		wg.Go(func() {
			for time.Since(began) < duration && ctx.Err() == nil {
				if l.send(ctx, int(next.Add(1))) {
					good.Add(1)
				}
			}
		})
	}
	wg.Wait()
	return int(float64(good.Load()) / time.Since(began).Seconds())
}

// second holds the results for one second of load.
type second struct {
	offered  int
	finished atomic.Int64 // requests that succeeded during this second
	failed   atomic.Int64 // requests that began during this second and failed
	late     atomic.Int64 // requests that began during this second and took over half of the deadline
}

// offer starts rates[s] requests in second s, whether or not earlier requests have finished.
func (l *load) offer(ctx context.Context, rates []int) []second {
	seconds := make([]second, len(rates))
	var wg sync.WaitGroup
	began := time.Now()
	for s, rate := range rates {
		seconds[s].offered = rate
		for i := 0; i < rate && ctx.Err() == nil; i++ {
			due := began.Add(time.Duration(s)*time.Second + time.Duration(i)*time.Second/time.Duration(rate))
			time.Sleep(time.Until(due))
			wg.Go(func() {
				if !l.send(ctx, i) {
					seconds[s].failed.Add(1)
					return
				}
				if time.Since(due) > l.deadline/2 {
					seconds[s].late.Add(1)
				}
				if now := int(time.Since(began) / time.Second); now < len(seconds) {
					seconds[now].finished.Add(1)
				}
			})
		}
	}
	wg.Wait()
	return seconds
}

// report prints the results, and returns an error if they are outside the limits. `overloaded` is
// the number of seconds at the start of the run during which the cluster was overloaded.
func report(seconds []second, overloaded, peak int) error {
	fmt.Println("\nsecond  offered  goodput   failed     late")
	var good int64
	var recovery time.Duration
	for i := range seconds {
		s := &seconds[i]
		fmt.Printf("%6d %8d %8d %8d %8d\n", i+1, s.offered, s.finished.Load(), s.failed.Load(), s.late.Load())
		if i < overloaded {
			good += s.finished.Load()
		} else if s.failed.Load()+s.late.Load() > 0 {
			recovery = time.Duration(i+1-overloaded) * time.Second
		}
	}
	share := float64(good) / float64(overloaded*peak)
	fmt.Printf("\npeak %d requests/s; goodput under overload %.0f%% of the peak; back to normal within %v\n",
		peak, 100*share, recovery)
	if share < minGoodput || recovery > maxRecovery {
		return fmt.Errorf("the limits are %.0f%% and %v", 100*minGoodput, maxRecovery)
	}
	return nil
}
