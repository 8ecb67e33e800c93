// Command dosbench measures denial-of-service attacks on a cluster of real processes
// (`make bench SCENARIO=dos`). It fails if a figure is outside its limit. docs/dos.md explains the
// method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/dos"
	"github.com/hizo/hizo/chaos/testbed"
)

// The limits.
const (
	minThroughput = 0.8     // of the requests a second of a client with a login
	maxSlowdown   = 4       // times its usual p99
	maxMemory     = 1 << 30 // bytes: the limit of a node in deploy/kubernetes
	maxGrowth     = 50e6    // bytes of audit log a day
)

type options struct {
	testbed.Config
	rounds int
	each   bool
	growth time.Duration
}

func main() {
	o := options{Config: testbed.Config{Nodes: 3, HSM: "softhsm", SnapshotMiB: 64}}
	flag.StringVar(&o.Hizod, "hizod", "bin/hizod", "path of hizod")
	flag.StringVar(&o.Dir, "dir", "build/dos", "working directory; the folder cluster in it is deleted first")
	flag.BoolVar(&o.Splice, "splice", false, "followers pass their clients on to the leader")
	flag.IntVar(&o.rounds, "rounds", 31, "rounds for each line of the table; 0: no table")
	flag.BoolVar(&o.each, "each", true, "measure each attack alone too")
	flag.DurationVar(&o.growth, "growth", 10*time.Minute, "how long to measure the growth of the audit log; 0: not at all")
	role := flag.String("role", "", "for the processes that this program starts")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	var err error
	if *role != "" {
		err = runRole(ctx, *role)
	} else if err = testbed.Isolate(); err == nil {
		err = run(ctx, o)
	}
	if _, missing := errors.AsType[*testbed.MissingError](err); missing {
		fmt.Println("dosbench: skipped:", err)
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "dosbench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	if o.Dir, err = filepath.Abs(filepath.Join(o.Dir, "cluster")); err != nil {
		return err
	}
	if err := os.RemoveAll(o.Dir); err != nil {
		return err
	}
	c, err := testbed.New(o.Config)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := setUp(ctx, c); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		dummy, err := start(role{Dummy: true}, n.NetnsPrefix()...)
		if err != nil {
			return err
		}
		defer dummy.end()
	}
	var failures []error
	if o.rounds > 0 {
		failures = append(failures, table(ctx, c, o))
	}
	if o.growth > 0 {
		failures = append(failures, growth(ctx, c, o.growth))
	}
	return errors.Join(failures...)
}

func setUp(ctx context.Context, c *testbed.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := c.Bootstrap(ctx); err != nil {
		return err
	}
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "ml"}); err != nil {
		return err
	}
	_, err := c.Admin.Secrets().Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: "db", Fields: map[string][]byte{"password": make([]byte, 32)}})
	return err
}

func table(ctx context.Context, c *testbed.Cluster, o options) error {
	attacks := []string{allAttacks}
	if o.each {
		for _, a := range dos.Attacks() {
			attacks = append(attacks, a.Name)
		}
	}
	fmt.Println("| from | attack | usual reveals a second | kept | in the worst round | p99 | attackers' share of a core: at the dummy, at Hizo | slowest login | unsealing | memory |")
	fmt.Println("|---|---|---:|---:|---:|---:|---:|---:|---:|---:|")
	var failures []error
	for _, origin := range origins {
		for _, attack := range attacks {
			if err := measureAttack(ctx, c, role{Origin: origin, Attack: attack}, o.rounds); err != nil {
				failures = append(failures, fmt.Errorf("%s, %s: %w", origin, attack, err))
			}
		}
	}
	return errors.Join(failures...)
}

var origins = []dos.Origin{dos.FourAddresses, dos.OneNetwork}
