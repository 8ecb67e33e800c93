// Command bench runs Hizo's benchmarks and load tests.
//
//	bench SCENARIO [FLAGS]
//
// `make bench SCENARIO=NAME` builds what a scenario needs and runs it. Each scenario is a package
// below this one, and starts its cluster with testbed.Launch.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/hizo/hizo/chaos/bench/dos"
	"github.com/hizo/hizo/chaos/bench/failover"
	"github.com/hizo/hizo/chaos/bench/growth"
	"github.com/hizo/hizo/chaos/bench/overload"
	"github.com/hizo/hizo/chaos/bench/regions"
	"github.com/hizo/hizo/chaos/bench/sizing"
	"github.com/hizo/hizo/chaos/bench/soak"
	"github.com/hizo/hizo/chaos/bench/starts"
	"github.com/hizo/hizo/chaos/bench/throughput"
)

type scenario struct {
	name, summary string
	run           func(ctx context.Context, args []string) error
}

var scenarios = []scenario{
	{"starts", "job starts, alone and in bursts, compared with Vault and an older build", starts.Run},
	{"vaults", "a team's job starts and lists, with one vault and with 1,000", starts.RunVaults},
	{"throughput", "throughput and latency, compared with etcd, OpenBao and other builds", throughput.Run},
	{"http", "CPU time per reveal: HTTP against gRPC, and against an older build", throughput.RunHTTP},
	{"failover", "write unavailability when the leader fails or changes", failover.Run},
	{"sizing", "disk and memory of one node's state", sizing.Run},
	{"growth", "cost of operations with a small and a large audit log", growth.Run},
	{"regions", "latency of a cluster that spans regions", regions.Run},
	{"dos", "effect of denial-of-service attacks on other clients", dos.Run},
	{"overload", "goodput at five times the load that the cluster can serve", overload.Run},
	{"slow", "common commands with little CPU time or a slow network", overload.RunSlow},
	{"soak", "resource leaks under a steady load", soak.Run},
}

func main() {
	i := slices.IndexFunc(scenarios, func(s scenario) bool { return len(os.Args) > 1 && s.name == os.Args[1] })
	if i < 0 {
		fmt.Fprint(os.Stderr, "usage: bench SCENARIO [FLAGS]\n\n")
		for _, s := range scenarios {
			fmt.Fprintf(os.Stderr, "  %-11s %s\n", s.name, s.summary)
		}
		fmt.Fprint(os.Stderr, "\n`bench SCENARIO -help` lists the flags of a scenario.\n")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := scenarios[i].run(ctx, os.Args[2:])
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "bench %s: %v\n", scenarios[i].name, err)
		os.Exit(1)
	}
}
