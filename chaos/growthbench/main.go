// Command growthbench compares a young cluster with an old one, both of real processes (`make bench SCENARIO=growth`). It fails if something costs
// more than twice as much in the old one. docs/sizing.md has its results.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	hizod, before, dir string
	small, large       int
	only               string
}

func main() {
	var o options
	flag.StringVar(&o.hizod, "hizod", "bin/hizod", "path of hizod")
	flag.StringVar(&o.before, "before", "", "path of another hizod; it takes the place of the small cluster, with as many records as the large one")
	flag.StringVar(&o.dir, "dir", "build/growth", "working directory; the folder cluster in it is deleted first; needs about 20 GB")
	flag.IntVar(&o.small, "small", 100_000, "audit records of the small cluster")
	flag.IntVar(&o.large, "large", 10_000_000, "audit records of the large cluster")
	flag.StringVar(&o.only, "only", "", "only these steps, separated by commas: start, calls, watches, audit, backup, return, leak, policies")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	err := testbed.Isolate()
	if err == nil {
		err = compare(ctx, o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "growthbench:", err)
		os.Exit(1)
	}
}

// figure is one number about one cluster.
type figure struct {
	name, unit string
	value      float64
	compared   bool    // the large cluster may have twice the small one's value
	least      float64 // in that comparison, smaller values count as this
	most       float64 // a limit for the large cluster; 0: none
}

func compare(ctx context.Context, o options) error {
	hizod, records, title := o.hizod, o.small, fmt.Sprint(o.small, " records")
	if o.before != "" {
		hizod, records, title = o.before, o.large, "the other build"
	}
	first, err := measure(ctx, o, hizod, records)
	if err != nil {
		return err
	}
	second, err := measure(ctx, o, o.hizod, o.large)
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
	ctx, cancel := context.WithTimeout(ctx, time.Hour) // the administrator's login lasts that long
	defer cancel()
	dir, err := filepath.Abs(filepath.Join(o.dir, "cluster"))
	if err != nil {
		return nil, err
	}
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	defer testbed.RemoveNetwork(3)
	c, err := testbed.New(testbed.Config{Dir: dir, Hizod: hizod, Nodes: 3, HSM: "softhsm", SnapshotMiB: 64})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	b := &bench{Cluster: c, records: records}
	if err := b.age(ctx); err != nil {
		return nil, fmt.Errorf("make the state: %w", err)
	}
	for _, step := range []struct {
		name string
		do   func(context.Context) error
	}{
		{"start", b.start}, {"calls", b.calls}, {"watches", b.watches}, {"audit", b.audit}, {"backup", b.backup},
		{"return", b.absent}, {"leak", b.leak}, {"policies", b.policies},
	} {
		if o.only == "" || strings.Contains(o.only, step.name) {
			if err := step.do(ctx); err != nil {
				return nil, fmt.Errorf("%s: %w", step.name, err)
			}
		}
	}
	return b.figures, errors.Join(c.Close(), os.RemoveAll(dir))
}
