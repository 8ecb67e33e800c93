// Command bench compares the speed of Hizo with etcd, OpenBao or Vault, and an older Hizo.
// All have three nodes with TLS on this machine, and values of 256 bytes. Hizo runs with
// its HSM seal, audit log and authorisation. Each client sends its next request when it has the answer.
//
//	bench -hizod bin/hizod -etcd build/tools/etcd -dir build/bench -out docs/bench.md
//
// Arguments behind the flags are more builds of hizod to measure.
//
// Rounds alternate between the systems, so that other load on the machine affects both. The table shows medians over the rounds.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

type options struct {
	hizod, dir, out   string
	before, etcd, bao string
	httpCost          bool
	ops               []string
	clients           []int
	duration          time.Duration
	rounds, keys      int
	valueSize         int
	hsm               string
}

func main() {
	var o options
	var clients, ops string
	flag.StringVar(&o.hizod, "hizod", "bin/hizod", "path of the hizod binary")
	flag.StringVar(&o.dir, "dir", "build/bench", "working directory; emptied first")
	flag.StringVar(&o.out, "out", "", "also write the report to this file, as Markdown")
	flag.StringVar(&clients, "clients", "1,64,256", "numbers of clients, separated by commas")
	flag.DurationVar(&o.duration, "duration", 3*time.Second, "length of each measurement")
	flag.IntVar(&o.rounds, "rounds", 5, "number of rounds")
	flag.IntVar(&o.keys, "keys", 1000, "number of keys (secrets)")
	flag.IntVar(&o.valueSize, "value", 256, "size of a value in bytes")
	flag.StringVar(&o.hsm, "hsm", "auto", "seal of the Hizo nodes: auto, softhsm or software")
	flag.StringVar(&o.before, "before", "", "path of an older hizod to compare with")
	flag.BoolVar(&o.httpCost, "http-cost", false, "add the rounds that compare HTTP with gRPC")
	flag.StringVar(&o.etcd, "etcd", "", "path of etcd to compare with")
	flag.StringVar(&o.bao, "bao", "", "path of OpenBao or Vault to compare with")
	flag.StringVar(&ops, "ops", "put,read,"+strings.Join(httpReads, ","), "operations, separated by commas; empty: only the rounds for the cost of HTTP")
	flag.Parse()
	o.ops = strings.FieldsFunc(ops, func(r rune) bool { return r == ',' })
	for s := range strings.SplitSeq(clients, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			fmt.Fprintf(os.Stderr, "bench: -clients: %q is not a number of clients\n", s)
			os.Exit(1)
		}
		o.clients = append(o.clients, n)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, out io.Writer) (err error) {
	if err := os.RemoveAll(o.dir); err != nil {
		return err
	}
	if err := os.MkdirAll(o.dir, 0o700); err != nil {
		return err
	}
	if o.dir, err = filepath.Abs(o.dir); err != nil {
		return err
	}
	rep := report{o: o, cells: make(map[cell][]measurement)}
	if o.etcd != "" {
		etcd, err := startEtcd(ctx, filepath.Join(o.dir, "etcd"), o)
		if err != nil {
			return fmt.Errorf("%s: %w", o.etcd, err)
		}
		defer etcd.Close()
		rep.systems = append(rep.systems, etcd.system)
	}
	type build struct{ name, program string }
	builds := []build{{hizoNow, o.hizod}, {hizoBefore, o.before}}
	for i, program := range flag.Args() {
		builds = append(builds, build{fmt.Sprint("build ", i+1), program})
	}
	for i, build := range builds {
		if build.program == "" {
			continue
		}
		hizo, err := startHizo(ctx, build.name, build.program, filepath.Join(o.dir, fmt.Sprint("hizo", i)), o)
		if err != nil {
			return fmt.Errorf("%s: %w", build.program, err)
		}
		defer hizo.Close()
		rep.systems = append(rep.systems, hizo.system)
	}
	if o.bao != "" {
		bao, err := startBao(ctx, filepath.Join(o.dir, "bao"), o)
		if err != nil {
			return fmt.Errorf("%s: %w", o.bao, err)
		}
		defer bao.Close()
		rep.systems = append(rep.systems, bao.system)
	}
	if o.httpCost { // first, while the cluster is new
		cost := report{o: o, systems: rep.systems, cells: make(map[cell][]measurement)}
		for round := range o.rounds {
			fmt.Fprintln(out, "cost of HTTP, round", round+1)
			if err := cost.costRound(ctx, out); err != nil {
				return err
			}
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
		return os.WriteFile(o.out, []byte(text), 0o644)
	}
	return nil
}

// round measures each cell once.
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
				syscall.Sync() // so that no system waits for what the one before has left unwritten
				m, err := s.measure(ctx, n, r.o.duration, op)
				if err != nil {
					return fmt.Errorf("%s: %s with %d clients: %w", s.version, name, n, err)
				}
				c := cell{s.name, name, n}
				r.cells[c] = append(r.cells[c], m)
				fmt.Fprintf(out, "  %-17s %-5s %4d clients  %6.0f /s  p50 %6.2f ms  p99 %6.2f ms  servers %6.1f µs  clients %5.1f µs\n",
					s.name, name, n, m.rate, p50(m), p99(m), serversTime(m), clientTime(m))
			}
		}
	}
	return nil
}
