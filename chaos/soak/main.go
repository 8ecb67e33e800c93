// Command soak runs a steady mixed load on three real nodes for a long time (`make e2e SUITE=soak`). It prints what each node uses, and fails if
// something keeps growing or a node needs too much memory. docs/soak.md has its rules and results.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	hizod, dir string
	length     time.Duration
	rate       int
}

const (
	nodes    = 3
	periods  = 60 // of a run; each gives one sample of each node
	restarts = 5
	// patience is the time that a call gets. It outlasts elections on a busy machine.
	patience = time.Minute
)

func main() {
	var o options
	flag.StringVar(&o.hizod, "hizod", "bin/hizod", "path of hizod")
	flag.StringVar(&o.dir, "dir", "build/soak", "working directory; the folder cluster in it is deleted first")
	flag.DurationVar(&o.length, "for", time.Hour, "length of the run")
	flag.IntVar(&o.rate, "rate", 80, "requests a second")
	flag.Parse()
	if o.rate < 10 || o.length < time.Second {
		fmt.Fprintln(os.Stderr, "soak: -rate must be at least 10, and -for at least 1s")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	err := testbed.Isolate()
	if err == nil {
		err = run(ctx, o)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "soak failed:\n%v\n", err)
		os.Exit(1)
	}
	fmt.Println("soak passed")
}

func run(ctx context.Context, o options) error {
	dir, err := filepath.Abs(filepath.Join(o.dir, "cluster"))
	if err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	// Nodes restart from a copy, so that a build during the run does not change them.
	hizod := filepath.Join(dir, "hizod")
	program, err := os.ReadFile(o.hizod)
	if err := errors.Join(err, os.MkdirAll(dir, 0o700), os.WriteFile(hizod, program, 0o700)); err != nil {
		return err
	}
	fmt.Println("starting three nodes in", dir)
	defer testbed.RemoveNetwork(nodes)
	c, err := testbed.New(testbed.Config{Dir: dir, Hizod: hizod, Nodes: nodes, HSM: "softhsm", SnapshotMiB: 64, Preferred: 1, Metrics: true})
	if err != nil {
		return err
	}
	defer c.Close()
	setup, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	if err := c.Bootstrap(setup); err != nil {
		return err
	}
	redis, err := testbed.StartRedis(setup, filepath.Join(dir, "redis"))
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

// soak runs the load, and judges the samples. An interrupted run is judged as far as it came, and fails.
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
			failures = append(failures, fmt.Errorf("%s ended by itself; see %s", n.Name, n.Path("log")))
		}
	}
	if thirds(samples[0]) == nil {
		fmt.Printf("\nTrends were NOT checked: that needs %d samples after the first %d requests.\n", leastSamples, warmRequests)
	}
	return errors.Join(failures...)
}

// restart kills a node and starts it again, several times. It is always the same node, so that the others grow old.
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

// wait waits for a tick. It returns false if ctx has ended.
func wait(ctx context.Context, tick <-chan time.Time) bool {
	select {
	case <-ctx.Done():
	case <-tick:
	}
	return ctx.Err() == nil
}
