// Package dos measures how denial-of-service attacks on a cluster affect its other clients, and
// fails if a result exceeds its limit. docs/internals/testing.md describes the method.
package dos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/flood"
	"github.com/hizo/hizo/chaos/testbed"
)

// Thresholds that the measurements must meet.
const (
	minThroughput = 0.8     // throughput under attack, as a fraction of the client's normal throughput
	maxSlowdown   = 4       // p99 latency under attack, as a multiple of the client's normal p99
	maxMemory     = 1 << 30 // in bytes; the memory limit of a node in deploy/helm
	maxGrowth     = 50e6    // audit log growth in bytes per day
)

type options struct {
	testbed.Config
	rounds int
	each   bool
	growth time.Duration
}

// Run runs the scenario with the given command-line arguments. It skips the scenario on a machine
// that cannot create network namespaces.
func Run(ctx context.Context, args []string) error {
	o := options{Config: testbed.Config{Nodes: 3, HSM: "softhsm", SnapshotMiB: 64}}
	flags := harness.NewFlags("dos", &o.Config)
	flags.BoolVar(&o.Splice, "splice", false, "followers forward client connections to the leader")
	flags.IntVar(&o.rounds, "rounds", 31, "rounds for each row of the table; 0: no table")
	flags.BoolVar(&o.each, "each", true, "also measure each attack separately")
	flags.DurationVar(&o.growth, "growth", 10*time.Minute,
		"how long to measure the growth of the audit log; 0: skip it")
	role := flags.String("role", "", "internal: the role of a child process")
	_ = flags.Parse(args)
	if *role != "" {
		return runRole(ctx, *role)
	}
	err := testbed.Isolate()
	if err == nil {
		err = run(ctx, o)
	}
	if _, missing := errors.AsType[*testbed.MissingError](err); missing {
		fmt.Println("bench dos: skipped:", err)
		return nil
	}
	return err
}

func run(ctx context.Context, o options) error {
	c, err := testbed.Launch(ctx, o.Config)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := createSecret(ctx, c); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		runDummy, err := start(role{Dummy: true}, n.NetnsPrefix()...)
		if err != nil {
			return err
		}
		defer runDummy.end()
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

func createSecret(ctx context.Context, c *testbed.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "ml"}); err != nil {
		return err
	}
	return testbed.Put(ctx, c.Admin, "ml", "db", "password", make([]byte, 32))
}

func table(ctx context.Context, c *testbed.Cluster, o options) error {
	attacks := []string{allAttacks}
	if o.each {
		for _, a := range flood.Attacks() {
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

var origins = []flood.Origin{flood.FourAddresses, flood.OneNetwork}
