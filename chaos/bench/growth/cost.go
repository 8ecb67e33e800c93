package growth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// call is a function that sends the i-th request of a measurement.
type call func(ctx context.Context, i int) error

func path(i int) string { return fmt.Sprintf("models/%05d", i%secrets) }

func (b *bench) put(ctx context.Context, i int) error {
	return testbed.Put(ctx, b.Admin, "ml", path(i), "password", make([]byte, 32))
}

func (b *bench) reveal(ctx context.Context, i int) error {
	_, err := b.Admin.Secrets().Reveal(ctx, &hizov1.RevealRequest{
		Vault: "ml", Path: path(i * 37), Reason: "a look at the training job of last night, ticket 4711, for the team",
	})
	return err
}

// callDuring calls do() once per `pause` interval for as long as work() is running. It returns the
// latency of each do() call in milliseconds.
func callDuring(ctx context.Context, pause time.Duration, do call, work func() error) (took []float64, err error) {
	done := make(chan error, 1)
	go func() { done <- work() }()
	for tick := time.Tick(pause); ; {
		select {
		case result := <-done:
			return took, errors.Join(err, result)
		case <-tick:
			begun := time.Now()
			err = cmp.Or(err, do(ctx, len(took)))
			took = append(took, time.Since(begun).Seconds()*1000)
		}
	}
}

// costs holds the leader's cost per call, with one element for each round.
type costs struct {
	micros, kib, perSecond []float64
	relative               []float64 // the leader's CPU time divided by a follower's
}

func (b *bench) round(ctx context.Context, c *costs, n, concurrency int, do call) error {
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	follower := b.Nodes[leader.Number%len(b.Nodes)]
	followed, err5 := follower.CPUTime()
	spent, err1 := leader.CPUTime()
	read, err2 := leader.Proc("io", "rchar")
	begun := time.Now()
	err = harness.Repeat(ctx, n, concurrency, do)
	c.perSecond = append(c.perSecond, float64(n)/time.Since(begun).Seconds())
	spentAfter, err3 := leader.CPUTime()
	readAfter, err4 := leader.Proc("io", "rchar")
	followedAfter, err6 := follower.CPUTime()
	c.relative = append(c.relative, float64(spentAfter-spent)/float64(followedAfter-followed))
	c.micros = append(c.micros, float64((spentAfter-spent).Microseconds())/float64(n))
	c.kib = append(c.kib, float64(readAfter-read)/1024/float64(n))
	return errors.Join(err, err1, err2, err3, err4, err5, err6)
}

const rounds = 7

// cost measures a call in several rounds, and reports its median cost.
func (b *bench) cost(ctx context.Context, name string, n, concurrency int, do call) error {
	var c costs
	for range rounds {
		if err := b.round(ctx, &c, n, concurrency, do); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	b.add(figure{name: name + ": CPU time", unit: "µs", value: harness.Quantile(c.micros, 0.5), compared: true})
	// When the two clusters are compared, values below 4 KiB (one SSTable block) are rounded up to
	// 4 KiB.
	b.add(figure{
		name: name + ": bytes read", unit: "KiB", value: harness.Quantile(c.kib, 0.5), compared: true, least: 4,
	})
	return nil
}
