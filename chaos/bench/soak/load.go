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

// load is all clients of the cluster.
type load struct {
	cluster          *testbed.Cluster
	admin, anonymous *client.Client
	token            atomic.Value // string: the newest token of admin
	activities       []*activity

	answered atomic.Int64  // requests
	record   atomic.Uint64 // number of a recent audit record
	exported atomic.Uint64 // record at the last export
	latency  readings      // of requests, in milliseconds
}

// activity is something that clients do again and again.
type activity struct {
	name   string
	every  time.Duration
	atOnce int // while so many run, no further one begins
	do     func(ctx context.Context, i int) error

	done, failed atomic.Int64
}

// run runs all activities until ctx ends. Logins do not follow a high rate, because the cluster limits them.
func (l *load) run(ctx context.Context, rate int) {
	request := time.Second / time.Duration(rate)
	l.activities = []*activity{
		{name: "requests", every: request, atOnce: 32, do: l.request},
		{name: "jobs", every: max(160*request, time.Second/5), atOnce: 8, do: l.job},
		{name: "watches", every: 160 * request, atOnce: 16, do: l.watch},
		{name: "exports", every: 30 * time.Second, atOnce: 1, do: l.export},
		{name: "password logins", every: 15 * time.Second, atOnce: 1, do: l.people},
		{name: "rotations", every: 15 * time.Second, atOnce: 1, do: l.rotate},
	}
	var wg sync.WaitGroup
	for _, a := range l.activities {
		wg.Go(func() { a.repeat(ctx) })
	}
	wg.Wait()
}

// repeat keeps the activity's pace. After a delay it catches up.
func (a *activity) repeat(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := make(chan struct{}, a.atOnce)
	for i, due := 0, time.Now(); wait(ctx, time.After(time.Until(due))); i, due = i+1, due.Add(a.every) {
		running <- struct{}{}
		wg.Go(func() {
			defer func() { <-running }()
			// The call does not inherit the deadline of the run, so the end of the run is not counted as a failure.
			call, cancel := context.WithTimeout(context.WithoutCancel(ctx), patience)
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			if err := a.do(call, i); err == nil {
				a.done.Add(1)
			} else if ctx.Err() == nil {
				if n := a.failed.Add(1); n&(n-1) == 0 { // the 1st, 2nd, 4th, 8th …
					fmt.Printf("%s: failure %d: %v\n", a.name, n, err)
				}
			}
		})
	}
}

// report prints how much was done. A run proves nothing without its load, so nine in ten of each activity must have succeeded.
func (l *load) report(length time.Duration) (err error) {
	fmt.Println()
	for _, a := range l.activities {
		done, planned := a.done.Load(), int64(length/a.every)
		fmt.Printf("%s: %d done, %d failed\n", a.name, done, a.failed.Load())
		if done < (planned-int64(a.atOnce))*9/10 {
			err = errors.Join(err, fmt.Errorf("only %d of %d %s succeeded", done, planned, a.name))
		}
	}
	return err
}

func (l *load) connect(token client.TokenSource) (*client.Client, error) {
	return client.New(client.Config{Addrs: l.cluster.Addrs(), CA: l.cluster.CA, Token: token, Patience: patience, AttemptTimeout: patience / 2})
}

func (l *load) Close() error { return errors.Join(l.admin.Close(), l.anonymous.Close()) }
