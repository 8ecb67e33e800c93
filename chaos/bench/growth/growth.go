// Package growth compares two clusters, one with a small audit log and one with a large log. It
// fails if an operation costs more than twice as much with the large log. It needs about 20 GB of
// disk. docs/concepts/scaling.md has the results.
package growth

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	testbed.Config
	before       string
	small, large int
	only         string
}

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) error {
	o := options{Config: testbed.Config{Nodes: 3, HSM: "softhsm", SnapshotMiB: 64}}
	flags := harness.NewFlags("growth", &o.Config)
	flags.StringVar(&o.before, "before", "",
		"path of another hizod to compare with instead of the small cluster; it gets the large audit log")
	flags.IntVar(&o.small, "small", 100_000, "audit records of the small cluster")
	flags.IntVar(&o.large, "large", 10_000_000, "audit records of the large cluster")
	flags.StringVar(&o.only, "only",
		"", "only these steps, separated by commas: start, calls, watches, audit, backup, return, leak, policies")
	_ = flags.Parse(args)
	if err := testbed.Isolate(); err != nil {
		return err
	}
	return compare(ctx, o)
}

// figure is one measurement of one cluster.
type figure struct {
	name, unit string
	value      float64
	compared   bool    // if set, the large cluster's value must not exceed twice the small cluster's
	least      float64 // values are rounded up to this minimum before the clusters are compared
	most       float64 // upper limit for the large cluster; 0 means none
}

func compare(ctx context.Context, o options) error {
	hizod, records, title := o.Hizod, o.small, fmt.Sprint(o.small, " records")
	if o.before != "" {
		hizod, records, title = o.before, o.large, "the other build"
	}
	first, err := measure(ctx, o, hizod, records)
	if err != nil {
		return err
	}
	second, err := measure(ctx, o, o.Hizod, o.large)
	if err != nil {
		return err
	}
	fmt.Printf("| | %s | %d records | ratio |\n|---|---:|---:|---:|\n", title, o.large)
	var failures []error
	for i, large := range second {
		small := first[i]
		ratio := max(large.value, large.least) / max(small.value, small.least)
		fmt.Printf("| %s | %s | %s | %.3g |\n", large.name, small, large, ratio)
		if large.compared && ratio > 2 && o.before == "" {
			failures = append(failures, fmt.Errorf("%s: %.2f times that of the small cluster", large.name, ratio))
		}
		if large.most > 0 && large.value > large.most {
			failures = append(failures, fmt.Errorf("%s: %s, and the limit is %v", large.name, large, large.most))
		}
	}
	return errors.Join(failures...)
}

func (f figure) String() string {
	format := "%.3g %s"
	if f.value >= 100 {
		format = "%.0f %s"
	}
	return strings.TrimSpace(fmt.Sprintf(format, f.value, f.unit))
}

// bench is a cluster that is being measured.
type bench struct {
	*testbed.Cluster
	records int
	early   int64 // time of a record in the first tenth of the log, in Unix milliseconds
	figures []figure
}

func (b *bench) add(f figure) {
	fmt.Fprintf(os.Stderr, "%s %d records: %s: %s\n", time.Now().Format(time.TimeOnly), b.records, f.name, f)
	b.figures = append(b.figures, f)
}

func measure(ctx context.Context, o options, hizod string, records int) ([]figure, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // the administrator's token expires after an hour
	defer cancel()
	defer testbed.RemoveNetwork(o.Nodes)
	o.Hizod = hizod
	c, err := testbed.Launch(ctx, o.Config)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	b := &bench{Cluster: c, records: records}
	if err := b.populate(ctx); err != nil {
		return nil, fmt.Errorf("populate the cluster: %w", err)
	}
	for _, step := range []struct {
		name string
		do   func(context.Context) error
	}{
		{"start", b.start}, {"calls", b.calls}, {"watches", b.watches}, {"audit", b.audit}, {"backup", b.backup},
		{"return", b.catchUp}, {"leak", b.leak}, {"policies", b.policies},
	} {
		if o.only == "" || strings.Contains(o.only, step.name) {
			if err := step.do(ctx); err != nil {
				return nil, fmt.Errorf("%s: %w", step.name, err)
			}
		}
	}
	return b.figures, errors.Join(c.Close(), os.RemoveAll(c.Dir))
}
