package soak

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/chaos/testbed"
)

// load drives all clients of the cluster.
type load struct {
	cluster          *testbed.Cluster
	admin, anonymous *client.Client
	token            atomic.Value // the administrator's newest token, a string
	activities       []*activity

	completed atomic.Int64  // number of successful requests
	record    atomic.Uint64 // sequence number of a recent audit record
	exported  atomic.Uint64 // audit sequence number at which the next export starts
	latency   readings      // request latencies, in milliseconds
}

// activity is an operation that the clients repeat at a fixed rate.
type activity struct {
	name        string
	every       time.Duration
	concurrency int // maximum number of concurrent calls
	do          func(ctx context.Context, i int) error

	done, failed atomic.Int64
}

// run runs all activities until ctx is done. The rate of logins is capped, because the cluster
// rate-limits them.
func (l *load) run(ctx context.Context, rate int) {
	request := time.Second / time.Duration(rate)
	l.activities = []*activity{
		{name: "requests", every: request, concurrency: 32, do: l.request},
		{name: "jobs", every: max(160*request, time.Second/5), concurrency: 8, do: l.job},
		{name: "watches", every: 160 * request, concurrency: 16, do: l.watch},
		{name: "exports", every: 30 * time.Second, concurrency: 1, do: l.export},
		{name: "password logins", every: 15 * time.Second, concurrency: 1, do: l.passwordLogin},
		{name: "rotations", every: 15 * time.Second, concurrency: 1, do: l.rotate},
	}
	var wg sync.WaitGroup
	for _, a := range l.activities {
		wg.Go(func() { a.repeat(ctx) })
	}
	wg.Wait()
}

// repeat calls a.do at the activity's fixed rate until ctx is done. If it falls behind, it makes
// the missed calls without pausing.
func (a *activity) repeat(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := make(chan struct{}, a.concurrency)
	for i, due := 0, time.Now(); wait(ctx, time.After(time.Until(due))); i, due = i+1, due.Add(a.every) {
		running <- struct{}{}
		wg.Go(func() {
			defer func() { <-running }()
			// Cancel the call after ctx is done, instead of giving the call ctx's deadline. ctx is
			// then always done before an interrupted call returns, so that call is not counted as a
			// failure.
			call, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			if err := a.do(call, i); err == nil {
				a.done.Add(1)
			} else if ctx.Err() == nil {
				if n := a.failed.Add(1); n&(n-1) == 0 { // log only when the failure count is a power of two
					fmt.Printf("%s: failure %d: %v\n", a.name, n, err)
				}
			}
		})
	}
}

// report prints the counts of each activity. It returns an error if fewer than 90% of the planned
// calls succeeded, because the resource measurements are meaningful only under the full load.
func (l *load) report(length time.Duration) (err error) {
	fmt.Println()
	for _, a := range l.activities {
		done, planned := a.done.Load(), int64(length/a.every)
		fmt.Printf("%s: %d done, %d failed\n", a.name, done, a.failed.Load())
		if done < (planned-int64(a.concurrency))*9/10 {
			err = errors.Join(err, fmt.Errorf("only %d of %d %s succeeded", done, planned, a.name))
		}
	}
	return err
}

func (l *load) connect(token client.TokenSource) (*client.Client, error) {
	return client.New(client.Config{
		Addrs: l.cluster.Addrs(), CA: l.cluster.CA, Token: token, Patience: callTimeout,
	})
}

func (l *load) Close() error { return errors.Join(l.admin.Close(), l.anonymous.Close()) }
