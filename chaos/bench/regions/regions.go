// Package regions measures the latency of a cluster whose nodes and clients are in distant regions.
// The benchmark fails if an operation by a single client takes more than 1.5 times as long as its
// required network round trips. It also fails if leadership does not return to the preferred
// leader. docs/operate/multi-region.md has the results.
package regions

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// region is a simulated location. Regions A, B and C host the nodes n1 to n3. Region D has only
// clients.
type region int

const (
	regionA region = iota
	regionB
	regionC
	regionD
)

func (r region) String() string { return string(rune('A' + r)) }

// rtt returns the round-trip time between two regions.
func rtt(a, b region) time.Duration {
	return time.Millisecond * [4][4]time.Duration{
		{0, 30, 80, 250}, {30, 0, 150, 250}, {80, 150, 0, 250}, {250, 250, 250, 0},
	}[a][b]
}

// clientAddr returns the source IP address of a region's Go clients. The last byte of the address
// identifies the region, as it does for nodes.
func (r region) clientAddr() netip.Addr { return testbed.ExternalAddr(1, byte(r+1)) }

// regionOf returns the region of a node or a client. The testbed's own address is in region D.
func regionOf(addr netip.Addr) region { return min(region(addr.As4()[3]-1), regionD) }

type bench struct {
	*testbed.Cluster
	samples   int
	load      time.Duration
	workloads int // number of workloads created so far
}

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) error {
	var b bench
	cfg := testbed.Config{Nodes: 3, HSM: "software", SnapshotMiB: 64, WAN: true}
	flags := harness.NewFlags("regions", &cfg)
	flags.StringVar(&cfg.Hizo, "hizo", "bin/hizo", "path of hizo")
	flags.IntVar(&b.samples, "samples", 5, "minimum number of samples for each single-client result")
	flags.DurationVar(&b.load, "load", 2*time.Second, "duration of the measurements with 16 and 64 clients")
	failBack := flags.Bool("return", true,
		"make A's node the preferred leader, kill it at the end, and wait until it leads again")
	_ = flags.Parse(args)
	if *failBack {
		cfg.Preferred = 1
	}
	if err := testbed.Isolate(); err != nil {
		return err
	}
	return b.run(ctx, cfg)
}

func (b *bench) run(ctx context.Context, cfg testbed.Config) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
	defer cancel()
	if b.Cluster, err = testbed.Launch(ctx, cfg); err != nil {
		return err
	}
	defer b.Close()
	if err := b.populate(ctx); err != nil {
		return fmt.Errorf("populate the cluster: %w", err)
	}
	nodes := map[netip.Addr]int{}
	for _, n := range b.Nodes {
		nodes[netip.MustParseAddr(testbed.Addr(n.Number))] = n.Number
	}
	for _, n := range b.Nodes {
		wire, err := testbed.NewLatency(n.Number, func(from, to netip.Addr) time.Duration {
			if receiver, ok := nodes[to]; ok && receiver != n.Number {
				// A packet between two nodes crosses two links, the sender's and the receiver's.
				// Delay it only once, on the receiver's link.
				return 0
			}
			return rtt(regionOf(from), regionOf(to)) / 2
		})
		if err != nil {
			return err
		}
		defer wire.Close()
	}
	err = b.table(ctx)
	if cfg.Preferred != 0 {
		err = errors.Join(err, b.failOver(ctx))
	}
	return err
}

// populate creates a secret that all workloads can inject.
func (b *bench) populate(ctx context.Context) error {
	if err := b.Admin.Close(); err != nil {
		return err
	}
	var err error
	if b.Admin, err = b.client(regionA, b.Addrs()); err != nil {
		return err
	}
	_, vault := b.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "ml"})
	put := testbed.Put(ctx, b.Admin, "ml", "db", "password", []byte("a-value"))
	_, policy := b.Admin.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "jobs",
		Text: `permit (principal is Hizo::Workload, action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");`,
	})
	return errors.Join(vault, put, policy)
}

// failOver kills the leader and restarts it. A client in region A calls Reveal until the restarted
// node is the leader again; any failed call is an error.
func (b *bench) failOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	home := b.Nodes[regionA]
	if err := home.Stop(syscall.SIGKILL); err != nil {
		return err
	}
	pause, err := reveal(ctx, b.Admin)
	if err := errors.Join(err, home.Start()); err != nil {
		return err
	}
	node, err := b.Admin.Node(home.ClientAddr())
	if err != nil {
		return err
	}
	defer node.Close()
	started := time.Now()
	var away []time.Duration
	for back := false; !back; {
		st, _ := node.Cluster().Status(ctx, &hizov1.StatusRequest{}) // Status fails while the node is starting
		back = st.GetLeaderId() == home.Name
		for range 10 {
			took, err := reveal(ctx, b.Admin)
			if err != nil {
				return fmt.Errorf("until leadership is back in A: %w", err)
			}
			away = append(away, took)
		}
	}
	fmt.Printf("\nA's node was killed: the next reveal took %d ms. It led again %.0f s after its start. Until then reveals from A took %d ms, the slowest %d ms.\n",
		pause.Milliseconds(), time.Since(started).Seconds(), harness.Quantile(away, 0.5).Milliseconds(),
		slices.Max(away).Milliseconds())
	return nil
}
