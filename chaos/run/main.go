// Command run executes a series of chaos runs, each with its own cluster (`make e2e SUITE=chaos`).
// See chaos/README.md.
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

	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

type options struct {
	hizod, dir string
	hizo       string
	probed     string
	seed       uint64
	seeds      int
	total      time.Duration
	duration   time.Duration
	nodes      int
	hsm        string
	faults     string
	disks      string
	keep       bool
	require    bool
}

func main() {
	var o options
	flag.StringVar(&o.hizod, "hizod", "bin/hizod", "path of hizod")
	flag.StringVar(&o.hizo, "hizo", "bin/hizo", "path of hizo")
	flag.StringVar(&o.probed, "probed", "",
		"path of hizod with probes (built by chaos/probed); two of three seeds use it; empty: skip the faults that need probes")
	flag.StringVar(&o.dir, "dir", "build/chaos", "working directory; each run deletes its old directory in it first")
	flag.Uint64Var(&o.seed, "seed", uint64(time.Now().Unix()), "the first seed")
	flag.IntVar(&o.seeds, "seeds", 1, "number of seeds")
	flag.DurationVar(&o.total, "for", 0, "run seeds for this long, instead of -seeds")
	flag.DurationVar(&o.duration, "duration", 20*time.Second,
		"length of the phase with faults; below 20s, the faults that take long are left out unless -faults names them")
	flag.IntVar(&o.nodes, "nodes", 0, "number of nodes; 0: the seed decides, three or five")
	flag.StringVar(&o.hsm, "hsm", "auto", "auto, softhsm or software")
	flag.StringVar(&o.disks, "disks", "auto",
		"fuse: simulated disks that can fail (FUSE); plain: normal disks; auto: the seed decides, if the machine has FUSE")

	flag.StringVar(&o.faults, "faults", "", "only these faults, separated by commas")
	flag.BoolVar(&o.keep, "keep", false, "keep the directories of runs that passed")
	flag.BoolVar(&o.require, "require", false, "fail if the machine can't run the testbed, instead of skipping")
	flag.Parse()
	os.Exit(runSeeds(o))
}

// runSeeds executes one chaos run per random seed, and returns the exit code. The code is 1 if a
// run found a violation or could not start.
func runSeeds(o options) int {
	var missing *testbed.MissingError
	if err := testbed.Isolate(); errors.As(err, &missing) && !o.require {
		fmt.Println("chaos: skipped:", err)
		return 0
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 1
	}
	if o.hsm == "auto" {
		o.hsm = "softhsm"
		if _, err := softhsm.Module(); err != nil {
			o.hsm = "software"
		}
	}
	if err := disk.CheckSupport(filepath.Join(o.dir, "disk")); err != nil && o.disks != "plain" {
		if o.disks == "fuse" {
			fmt.Fprintln(os.Stderr, "chaos:", err)
			return 1
		}
		fmt.Println("chaos: no faults of disks: this machine gives this user no FUSE:", err)
		o.disks = "plain"
	}
	for _, path := range []*string{&o.hizod, &o.probed} {
		if *path == "" {
			continue
		}
		abs, err := filepath.Abs(*path)
		if err != nil {
			fmt.Fprintln(os.Stderr, "chaos:", err)
			return 1
		}
		*path = abs
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	begun, code := time.Now(), 0
	var results []*result
	for i := 0; ctx.Err() == nil && (o.total > 0 && time.Since(begun) < o.total || o.total == 0 && i < o.seeds); i++ {
		r, err := runSeed(ctx, o, o.seed+uint64(i))
		if err != nil {
			fmt.Fprintf(os.Stderr, "chaos: seed %d: %v\n", o.seed+uint64(i), err)
			return 1
		}
		if ctx.Err() != nil {
			fmt.Printf("seed %d was interrupted and tells nothing\n", o.seed+uint64(i))
			break
		}
		fmt.Println(r.line())
		results = append(results, r)
		for _, v := range r.violations {
			fmt.Println("  VIOLATION", v)
			code = 1
		}

	}
	printTotals(results)
	return code
}
