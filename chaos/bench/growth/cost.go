package growth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

// call is a request with a number.
type call func(ctx context.Context, i int) error

func path(i int) string { return fmt.Sprintf("models/%05d", i%secrets) }

func (b *bench) put(ctx context.Context, i int) error {
	_, err := b.Admin.Secrets().Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: path(i), Fields: map[string][]byte{"password": make([]byte, 32)}})
	return err
}

func (b *bench) reveal(ctx context.Context, i int) error {
	_, err := b.Admin.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: path(i * 37), Reason: "a look at the training job of last night, ticket 4711, for the team"})
	return err
}

// beside makes calls, at most one in each pause, while work runs. It returns how many milliseconds each call took.
func beside(ctx context.Context, pause time.Duration, do call, work func() error) (took []float64, err error) {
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

// costs has what one call cost the leader, for each round.
type costs struct {
	micros, kib, perSecond []float64
	relative               []float64 // its CPU time, divided by that of a follower
}

func (b *bench) round(ctx context.Context, c *costs, n, atOnce int, do call) error {
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	follower := b.Nodes[leader.Number%len(b.Nodes)]
	beside, err5 := follower.CPUTime()
	spent, err1 := leader.CPUTime()
	read, err2 := leader.Proc("io", "rchar")
	begun := time.Now()
	err = harness.Repeat(ctx, n, atOnce, do)
	c.perSecond = append(c.perSecond, float64(n)/time.Since(begun).Seconds())
	spentAfter, err3 := leader.CPUTime()
	readAfter, err4 := leader.Proc("io", "rchar")
	besideAfter, err6 := follower.CPUTime()
	c.relative = append(c.relative, float64(spentAfter-spent)/float64(besideAfter-beside))
	c.micros = append(c.micros, float64((spentAfter-spent).Microseconds())/float64(n))
	c.kib = append(c.kib, float64(readAfter-read)/1024/float64(n))
	return errors.Join(err, err1, err2, err3, err4, err5, err6)
}

const rounds = 7

// cost adds the median cost of a call.
func (b *bench) cost(ctx context.Context, name string, n, atOnce int, do call) error {
	var c costs
	for range rounds {
		if err := b.round(ctx, &c, n, atOnce, do); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	b.add(figure{name: name + ": CPU time", unit: "µs", value: harness.Quantile(c.micros, 0.5), compared: true})
	b.add(figure{name: name + ": bytes read", unit: "KiB", value: harness.Quantile(c.kib, 0.5), compared: true, least: 4}) // a block of a table
	return nil
}
