// Package throughput compares the speed of Hizo with etcd, OpenBao or Vault, and other builds of
// Hizo. Each system runs three nodes with TLS on this machine. Hizo runs with its HSM seal, audit
// log and authorization. The load is closed-loop: each client has one request in flight.
//
// Rounds alternate between the systems, so that other load on the machine affects all of them. The
// report shows medians over the rounds.
package throughput

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

type options struct {
	testbed.Config
	out               string
	before, etcd, bao string
	builds            []string // further hizod binaries to measure
	httpCost          bool
	ops               []string
	clients           []int
	duration, slice   time.Duration
	rounds, keys      int
	valueSize         int
}

// newFlags returns the flags that the "throughput" and "http" scenarios share.
func newFlags(scenario string, o *options) *flag.FlagSet {
	o.Config = testbed.Config{Nodes: 3, Loopback: true}
	flags := harness.NewFlags(scenario, &o.Config)
	flags.IntVar(&o.rounds, "rounds", 5, "number of rounds")
	flags.DurationVar(&o.slice, "slice", 400*time.Millisecond,
		"duration of each measurement in the rounds that compare CPU time")
	flags.IntVar(&o.keys, "keys", 1000, "number of keys (secrets)")
	flags.IntVar(&o.valueSize, "value", 256, "size of a value in bytes")
	flags.StringVar(&o.HSM, "hsm", "auto", "seal of the Hizo nodes: auto, softhsm or software")
	flags.StringVar(&o.before, "before", "", "path of an older hizod to compare with")
	return flags
}

// Run runs the scenario "throughput" with these command-line arguments. Arguments after the flags
// are further hizod binaries to measure.
func Run(ctx context.Context, args []string) error {
	var o options
	flags := newFlags("throughput", &o)
	flags.StringVar(&o.out, "out", "", "also write the report to this Markdown file")
	flags.DurationVar(&o.duration, "duration", 3*time.Second, "duration of each measurement")
	flags.BoolVar(&o.httpCost, "http-cost", false, "also run the rounds of the scenario http")
	flags.StringVar(&o.etcd, "etcd", "", "path of etcd to compare with")
	flags.StringVar(&o.bao, "bao", "", "path of OpenBao or Vault to compare with")
	clients := flags.String("clients", "1,64,256", "numbers of clients, separated by commas")
	ops := flags.String("ops", "put,read,"+strings.Join(httpReads, ","), "operations, separated by commas")
	_ = flags.Parse(args)
	o.builds, o.ops = flags.Args(), strings.Split(*ops, ",")
	for s := range strings.SplitSeq(*clients, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			return fmt.Errorf("-clients: %q is not a positive number", s)
		}
		o.clients = append(o.clients, n)
	}
	return run(ctx, o, os.Stdout)
}

// RunHTTP runs the scenario "http" with these command-line arguments. It compares the CPU cost of
// reading a secret over gRPC, over HTTP, and over gRPC in an older build.
func RunHTTP(ctx context.Context, args []string) error {
	o := options{httpCost: true}
	_ = newFlags("http", &o).Parse(args)
	return run(ctx, o, os.Stdout)
}

func run(ctx context.Context, o options, out io.Writer) (err error) {
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return err
	}
	rep := report{o: o, cells: make(map[cell][]measurement)}
	if o.etcd != "" {
		etcd, err := startEtcd(ctx, filepath.Join(o.Dir, "etcd"), o)
		if err != nil {
			return fmt.Errorf("%s: %w", o.etcd, err)
		}
		defer etcd.Close()
		rep.systems = append(rep.systems, etcd.system)
	}
	type build struct{ name, program string }
	builds := []build{{hizoNow, o.Hizod}, {hizoBefore, o.before}}
	for i, program := range o.builds {
		builds = append(builds, build{fmt.Sprint("build ", i+1), program})
	}
	for i, build := range builds {
		if build.program == "" {
			continue
		}
		hizo, err := startHizo(ctx, build.name, build.program, filepath.Join(o.Dir, fmt.Sprint("hizo", i)), o)
		if err != nil {
			return fmt.Errorf("%s: %w", build.program, err)
		}
		defer hizo.Close()
		rep.systems = append(rep.systems, hizo.system)
	}
	if o.bao != "" {
		bao, err := startBao(ctx, filepath.Join(o.Dir, "bao"), o)
		if err != nil {
			return fmt.Errorf("%s: %w", o.bao, err)
		}
		defer bao.Close()
		rep.systems = append(rep.systems, bao.system)
	}
	if o.httpCost { // measure the HTTP cost first, while the cluster is fresh
		cost := report{o: o, systems: rep.systems, cells: make(map[cell][]measurement)}
		if err := cost.measureCosts(ctx, out); err != nil {
			return err
		}
		rep.httpCost = cost.costMarkdown()
	}
	if len(o.ops) == 0 {
		fmt.Fprint(out, rep.httpCost)
		return nil
	}
	for round := range o.rounds {
		fmt.Fprintln(out, "round", round+1)
		if err := rep.round(ctx, out); err != nil {
			return err
		}
	}
	text := rep.markdown()
	fmt.Fprint(out, "\n", text)
	if o.out != "" {
		return harness.WriteReport(o.out, text)
	}
	return nil
}

// round measures each combination of system, operation and number of clients once.
func (r *report) round(ctx context.Context, out io.Writer) error {
	for _, n := range r.o.clients {
		for _, name := range r.o.ops {
			for _, s := range r.systems {
				op, ok := map[string]operation{"put": s.put, "read": s.read}[name]
				if slices.Contains(httpReads, name) {
					if op, ok = s.http[name]; !ok {
						continue
					}
				}
				if !ok {
					return fmt.Errorf("-ops: %q is none of put, read, %s", name, strings.Join(httpReads, ", "))
				}
				syscall.Sync() // flush dirty pages, so they do not slow down the next system
				m, err := s.measure(ctx, n, r.o.duration, op)
				if err != nil {
					return fmt.Errorf("%s: %s with %d clients: %w", s.version, name, n, err)
				}
				c := cell{s.name, name, n}
				r.cells[c] = append(r.cells[c], m)
				fmt.Fprintf(out,
					"  %-17s %-5s %4d clients  %6.0f /s  p50 %6.2f ms  p99 %6.2f ms  servers %6.1f µs  clients %5.1f µs\n",
					s.name, name, n, m.rate, p50(m), p99(m), serversTime(m), clientTime(m))
			}
		}
	}
	return nil
}
