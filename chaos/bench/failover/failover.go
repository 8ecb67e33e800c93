// Package failover measures how long clients cannot write when the leader of a three-node cluster
// is killed or transfers leadership. docs/reference/benchmarks.md has the method and the results.
package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	testbed.Config
	out, only       string
	trials, writers int
}

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) error {
	o := options{Config: testbed.Config{Nodes: 3, HSM: "auto", Loopback: true}}
	flags := harness.NewFlags("failover", &o.Config)
	flags.StringVar(&o.out, "out", "", "also write the report to this Markdown file")
	flags.StringVar(&o.only, "only", "", "kinds of trials, separated by commas: kill, transfer, term (default: all)")
	flags.IntVar(&o.trials, "trials", 20, "trials of each kind")
	flags.IntVar(&o.writers, "writers", 16, "number of clients; each has one write in flight")
	_ = flags.Parse(args)
	return measure(ctx, o, os.Stdout)
}

// kind is a type of trial. Each kind makes the leader lose leadership in a different way.
type kind struct {
	id, name string
	sig      syscall.Signal // signal sent to the leader; 0 means a leadership transfer instead
	aim      time.Duration
	bucket   time.Duration // bucket width of the histogram
}

var kinds = []kind{
	{"kill", "killed (SIGKILL)", syscall.SIGKILL, time.Second, 100 * time.Millisecond},
	{
		"transfer", "transfers leadership (`hizo cluster transfer-leader`)", 0, 100 * time.Millisecond,
		10 * time.Millisecond,
	},
	{
		"term", "shuts down (SIGTERM): transfers leadership first", syscall.SIGTERM, 100 * time.Millisecond,
		10 * time.Millisecond,
	},
}

func measure(ctx context.Context, o options, out io.Writer) (err error) {
	c, err := testbed.Launch(ctx, o.Config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "failover"}); err != nil {
		return err
	}
	w := newWriters(c, o.writers)
	writing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for i := range o.writers {
		wg.Go(func() { w.run(writing, i) })
	}
	defer wg.Wait()
	defer stop()

	var b, histograms strings.Builder
	fmt.Fprintf(&b,
		"Measured by `make bench SCENARIO=failover` on %s: %d CPUs, %s, three `hizod server` processes on loopback at default settings,\n%d clients that write all the time.\n\n", time.Now().UTC().Format(time.DateOnly), runtime.NumCPU(), runtime.Version(), o.writers)
	b.WriteString("| the leader | trials | aim | within the aim | gap p50 | p90 | p95 | longest | stall p50 | longest |\n|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n")
	for _, k := range kinds {
		if o.only != "" && !slices.Contains(strings.Split(o.only, ","), k.id) {
			continue
		}
		var gaps, stalls []time.Duration
		within := 0
		for i := range o.trials {
			gap, stall, err := runTrial(ctx, c, w, k.sig)
			if err != nil {
				return fmt.Errorf("%s, trial %d: %w", k.id, i+1, err)
			}
			fmt.Fprintf(out, "%s %2d: gap %v, longest stall %v\n", k.id, i+1, gap.Round(time.Millisecond),
				stall.Round(time.Millisecond))
			gaps, stalls = append(gaps, gap), append(stalls, stall)
			if gap <= k.aim {
				within++
			}
		}
		slices.Sort(gaps)
		fmt.Fprintf(&b, "| %s | %d | %v | **%d** | %s | %s | %s | %s | %s | %s |\n", k.name, len(gaps), k.aim, within,
			ms(harness.Quantile(gaps, 0.50)), ms(harness.Quantile(gaps, 0.90)), ms(harness.Quantile(gaps, 0.95)),
			ms(gaps[len(gaps)-1]), ms(harness.Quantile(stalls, 0.50)), ms(slices.Max(stalls)))
		histograms.WriteString(histogram(k, gaps))
	}
	stop()
	wg.Wait()
	verdict, err := w.verify(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(&b, "\n%s\n\n```\n%s```\n", verdict, histograms.String())
	fmt.Fprint(out, "\n", b.String())
	if o.out != "" {
		return harness.WriteReport(o.out, b.String())
	}
	return nil
}

// histogram draws a histogram of sorted times.
func histogram(k kind, gaps []time.Duration) string {
	var b strings.Builder
	fmt.Fprintf(&b, "gap, %s\n", k.id)
	for from, i := gaps[0].Truncate(k.bucket), 0; i < len(gaps); from += k.bucket {
		n := 0
		for ; i < len(gaps) && gaps[i] < from+k.bucket; i++ {
			n++
		}
		fmt.Fprintf(&b, "%s\n", strings.TrimRight(fmt.Sprintf("%5d to %4d ms %3d %s", from.Milliseconds(),
			(from+k.bucket).Milliseconds(), n, strings.Repeat("#", n)), " "))
	}
	return b.String()
}

func ms(d time.Duration) string { return fmt.Sprintf("%d ms", d.Milliseconds()) }

// settleTime is the pause before each trial.
const settleTime = 1500 * time.Millisecond

// runTrial sends sig to the leader, or transfers leadership if sig is 0, and measures the effect on
// the writers. Afterwards it restarts a stopped node.
func runTrial(
	ctx context.Context, c *testbed.Cluster, w *writers, sig syscall.Signal,
) (gap, stall time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := c.AwaitHealthy(ctx); err != nil {
		return 0, 0, err
	}
	if !testbed.Sleep(ctx, settleTime) {
		return 0, 0, ctx.Err()
	}
	leader, err := c.AwaitLeader(ctx)
	if err != nil {
		return 0, 0, err
	}
	t := w.beginTrial()
	if sig == 0 {
		_, err = c.Admin.Cluster().TransferLeader(ctx, &hizov1.TransferLeaderRequest{})
	} else {
		err = leader.Stop(sig)
	}
	if err != nil {
		return 0, 0, err
	}
	gone := time.Now()
	if sig == syscall.SIGKILL {
		gone = t.from
	}
	if gap, stall, err = w.awaitTrial(t, gone); err != nil {
		return 0, 0, err
	}
	return gap, stall, leader.Start()
}
