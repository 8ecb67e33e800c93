package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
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

// times makes n calls, so many at a time.
func times(ctx context.Context, n, atOnce int, do call) error {
	var wg sync.WaitGroup
	errs := make([]error, atOnce)
	for first := range atOnce {
		wg.Go(func() {
			for i := first; i < n && errs[first] == nil; i += atOnce {
				errs[first] = do(ctx, i)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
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
	relative               []float64 // its processor time, divided by that of a follower
}

func (b *bench) round(ctx context.Context, c *costs, n, atOnce int, do call) error {
	leader, err := b.leader(ctx)
	if err != nil {
		return err
	}
	follower := b.Nodes[leader.Number%len(b.Nodes)]
	beside, err5 := follower.CPUTime()
	spent, err1 := leader.CPUTime()
	read, err2 := leader.Proc("io", "rchar")
	begun := time.Now()
	err = times(ctx, n, atOnce, do)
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
	b.add(figure{name: name + ": processor time", unit: "µs", value: quantile(c.micros, 0.5), compared: true})
	b.add(figure{name: name + ": bytes read", unit: "KiB", value: quantile(c.kib, 0.5), compared: true, least: 4}) // a block of a table
	return nil
}

func quantile(list []float64, q float64) float64 {
	return slices.Sorted(slices.Values(list))[int(q*float64(len(list)))]
}

func (b *bench) leader(ctx context.Context) (leader *testbed.Node, err error) {
	err = testbed.Await(ctx, "there is a leader", func(ctx context.Context) error {
		if leader = b.Leader(ctx); leader == nil {
			return errors.New("there is none")
		}
		return nil
	})
	return leader, err
}

// restart kills all nodes. It returns the time from their start until all are unsealed.
func (b *bench) restart(ctx context.Context) (took time.Duration, err error) {
	for _, n := range b.Nodes {
		err = errors.Join(err, n.Stop(syscall.SIGKILL))
	}
	begun := time.Now()
	for _, n := range b.Nodes {
		err = errors.Join(err, n.Start())
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	err = errors.Join(err, b.AwaitHealthy(ctx))
	return time.Since(begun), err
}
