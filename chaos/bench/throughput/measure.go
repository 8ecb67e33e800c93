package throughput

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// operation sends the i-th request of the given client.
type operation func(ctx context.Context, client, i int) error

type measurement struct {
	rate     float64 // requests per second
	p50, p99 time.Duration
	requests int64 // number of requests, including the warm-up

	leader, follower, client time.Duration // CPU time per request
	memory                   float64       // highest memory use of any node after the load, in MB
}

// keyName returns the key for the i-th request of a client.
func keyName(client, i, keys int) string { return fmt.Sprintf("key-%06d", (client*7919+i)%keys) }

// measure runs the load, and adds the CPU time and memory that the system's processes used.
func (s *system) measure(ctx context.Context, n int, d time.Duration, op operation) (measurement, error) {
	var errs []error
	used := func() (times []time.Duration) {
		for _, pid := range append([]int{os.Getpid()}, s.pids...) {
			t, err := testbed.CPUTime(pid)
			times, errs = append(times, t), append(errs, err)
		}
		return times
	}
	before := used()
	m, err := measure(ctx, n, d, op)
	if err != nil {
		return m, err
	}
	after := used()
	each := func(i int) time.Duration { return (after[i] - before[i]) / time.Duration(m.requests) }
	m.client, m.leader, m.follower = each(0), each(1), (each(2)+each(3))/2
	for _, pid := range s.pids {
		mb, err := testbed.MemoryMB(pid, "RssAnon") // excludes mapped files, which the kernel can reclaim
		m.memory, errs = max(m.memory, mb), append(errs, err)
	}
	return m, errors.Join(errs...)
}

// measure runs n clients for the duration d, after a warm-up of d/5. A single failed request fails
// the measurement, because errors can be faster than successful responses.
func measure(ctx context.Context, n int, d time.Duration, op operation) (measurement, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	start := time.Now().Add(d / 5)
	end := start.Add(d)
	perClient := make([][]time.Duration, n)
	var requests atomic.Int64
	var wg sync.WaitGroup
	for c := range n {
		wg.Go(func() {
			samples := make([]time.Duration, 0, 1<<14)
			for i := 0; ; i++ {
				t0 := time.Now()
				if t0.After(end) || ctx.Err() != nil {
					break
				}
				if err := op(ctx, c, i); err != nil {
					cancel(err)
					break
				}
				requests.Add(1)
				if t1 := time.Now(); t0.After(start) && t1.Before(end) {
					samples = append(samples, t1.Sub(t0))
				}
			}
			perClient[c] = samples
		})
	}
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return measurement{}, err
	}
	all := slices.Concat(perClient...)
	if len(all) == 0 {
		return measurement{}, context.DeadlineExceeded
	}
	return measurement{
		requests: requests.Load(),
		rate:     float64(len(all)) / d.Seconds(),
		p50:      harness.Quantile(all, 0.5),
		p99:      harness.Quantile(all, 0.99),
	}, nil
}
