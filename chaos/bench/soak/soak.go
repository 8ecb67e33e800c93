// Package soak runs a steady mixed load on three nodes for a long time, and prints their resource
// usage. It fails if a resource keeps growing or a node exceeds its memory limit. docs/internals/testing.md has
// the rules.
package soak

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	testbed.Config
	length time.Duration
	rate   int
}

const (
	nodes    = 3
	periods  = 60 // sampling periods per run; each yields one sample per node
	restarts = 5
	// callTimeout is long enough for an election on a busy machine.
	callTimeout = time.Minute
)

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) error {
	o := options{Config: testbed.Config{Nodes: nodes, HSM: "softhsm", SnapshotMiB: 64, Preferred: 1, Metrics: true}}
	flags := harness.NewFlags("soak", &o.Config)
	flags.DurationVar(&o.length, "for", time.Hour, "duration of the run")
	flags.IntVar(&o.rate, "rate", 80, "requests per second")
	_ = flags.Parse(args)
	if o.rate < 10 || o.length < time.Second {
		return errors.New("-rate must be at least 10, and -for at least 1s")
	}
	if err := testbed.Isolate(); err != nil {
		return err
	}
	if err := run(ctx, o); err != nil {
		return fmt.Errorf("failed:\n%w", err)
	}
	fmt.Println("soak passed")
	return nil
}

func run(ctx context.Context, o options) error {
	fmt.Println("starting three nodes in", o.Dir)
	c, err := testbed.Launch(ctx, o.Config)
	if err != nil {
		return err
	}
	defer c.Close()
	setup, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	redis, err := testbed.StartRedis(setup, filepath.Join(c.Dir, "redis"))
	if err != nil {
		return err
	}
	defer redis.Close()
	l, err := newLoad(setup, c, redis)
	if err != nil {
		return fmt.Errorf("prepare the load: %w", err)
	}
	defer l.Close()
	return soak(ctx, o, l)
}

// soak runs the load and evaluates the samples. If the run is interrupted, soak evaluates the
// samples taken so far and returns an error.
func soak(ctx context.Context, o options, l *load) error {
	running, stop := context.WithTimeout(ctx, o.length)
	defer stop()
	var (
		wg      sync.WaitGroup
		samples [nodes][]sample
		errs    [nodes]error
	)
	fmt.Println(heading)
	for i, n := range l.cluster.Nodes {
		wg.Go(func() { samples[i], errs[i] = observe(running, n, l, o.length/periods) })
	}
	wg.Go(func() { l.run(running, o.rate) })
	restarted := restart(running, l.cluster.Nodes[nodes-1], o.length/(restarts+1))
	wg.Wait()

	failures := append(errs[:], ctx.Err(), restarted, l.report(o.length))
	fmt.Print("\n", summaryHeading)
	for i, n := range l.cluster.Nodes {
		fmt.Print(summary(n.Name, samples[i]))
		for _, finding := range judge(samples[i]) {
			failures = append(failures, fmt.Errorf("%s: %s", n.Name, finding))
		}
		if n.Crashes() > 0 {
			failures = append(failures, fmt.Errorf("%s exited unexpectedly; see %s", n.Name, n.Path("log")))
		}
	}
	if thirds(samples[0]) == nil {
		fmt.Printf("\nTrends were NOT checked: that needs %d samples after the first %d requests.\n",
			minSamples, warmRequests)
	}
	return errors.Join(failures...)
}

// restart repeatedly kills and restarts n. Only this one node is restarted, so that the other nodes
// run long enough to show leaks.
func restart(ctx context.Context, n *testbed.Node, every time.Duration) error {
	tick := time.Tick(every)
	for i := 0; i < restarts && wait(ctx, tick); i++ {
		fmt.Println(n.Name, "restarts")
		if err := errors.Join(n.Stop(syscall.SIGKILL), n.Start()); err != nil {
			return err
		}
	}
	return nil
}

// wait waits for a tick. It returns false if ctx is done.
func wait(ctx context.Context, tick <-chan time.Time) bool {
	select {
	case <-ctx.Done():
	case <-tick:
	}
	return ctx.Err() == nil
}
