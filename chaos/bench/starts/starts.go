// Package starts measures job starts. A start is a new TLS connection, a login, and the delivery of
// some values. The scenario compares this build with an older one and with Vault. Each system runs
// three nodes on this machine, with its default settings.
//
// Rounds alternate between the systems, so that background load affects them equally. The report
// shows medians over the rounds. With the current build, any failed job, failed operator call or
// unexpected election fails the run.
package starts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// parts lists the measurements that the -only flag can select. The last six are bursts of jobs.
var parts = []string{"idle", "cpu", "trips", "run", "burst", "nat", "large", "secret-id", "kill", "watch"}

type options struct {
	testbed.Config
	hizo, before, beforeHizo, vault string // paths of programs
	out                             string
	only                            []string
	rounds, burstRounds             int
	jobs, clients                   int
	slice                           time.Duration
	beforeNAT                       bool
}

func (o *options) has(part string) bool { return slices.Contains(o.only, part) }

// bench is one run of the scenario.
type bench struct {
	options
	report
	issuer  *issuer
	sources int     // number of source addresses that bursts have used
	faults  []error // failures of this build during bursts
}

// Run runs the scenario with these command-line arguments.
func Run(ctx context.Context, args []string) (err error) {
	if slices.Equal(args, []string{workerArg}) {
		return work(ctx, os.Stdin, os.Stdout)
	}
	o := options{Config: testbed.Config{Nodes: 3, Loopback: true}}
	flags := harness.NewFlags("starts", &o.Config)
	flags.StringVar(&o.hizo, "hizo", "bin/hizo", "path of hizo")
	flags.StringVar(&o.before, "before", "", "path of an older hizod to compare with")
	flags.StringVar(&o.beforeHizo, "before-hizo", "", "path of the hizo that belongs to -before")
	flags.BoolVar(&o.beforeNAT, "before-nat", false,
		"also run the part nat with the older build, which can take over three minutes")
	flags.StringVar(&o.vault, "vault", "", "path of Vault or OpenBao to compare with")
	flags.StringVar(&o.HSM, "hsm", "auto", "seal of the Hizo nodes: auto, softhsm or software")
	flags.StringVar(&o.out, "out", "", "also write the report to this Markdown file")
	flags.IntVar(&o.rounds, "rounds", 3, "number of rounds of the parts idle, cpu and run")
	flags.IntVar(&o.burstRounds, "burst-rounds", 1, "number of rounds of the bursts")
	flags.IntVar(&o.jobs, "jobs", 2000, "number of jobs in a burst; the part large has five times as many")
	flags.IntVar(&o.clients, "clients", 64, "number of concurrent starts in the part cpu")
	flags.DurationVar(&o.slice, "slice", time.Second, "how long each measurement of the part cpu begins new starts")
	only := flags.String("only", strings.Join(parts, ","), "parts to run, separated by commas")
	_ = flags.Parse(args)
	o.only = strings.Split(*only, ",")
	for _, part := range o.only {
		if !slices.Contains(parts, part) {
			return fmt.Errorf("-only: %q is none of %s", part, strings.Join(parts, ", "))
		}
	}
	if min(o.rounds, o.burstRounds, o.jobs, o.clients) < 1 {
		return errors.New("-rounds, -burst-rounds, -jobs and -clients must be positive")
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return err
	}
	b := &bench{options: o, report: report{figures: map[cell][]float64{}}}
	if b.issuer, err = newIssuer(); err != nil {
		return err
	}
	defer func() {
		for _, s := range b.systems {
			s.close()
		}
	}()
	if err := b.launch(ctx); err != nil {
		return err
	}
	if err := b.measure(ctx); err != nil {
		return errors.Join(append(b.faults, err)...)
	}
	text := b.markdown(&o)
	fmt.Print("\n", text)
	if o.out != "" {
		err = harness.WriteReport(o.out, text)
	}
	return errors.Join(append(b.faults, err)...)
}

// measure runs the selected parts.
func (b *bench) measure(ctx context.Context) error {
	// Measure idle CPU usage first, because the other steps leave background work running.
	for _, step := range []struct {
		selected bool
		rounds   int
		round    func(context.Context) error
	}{
		{b.has("idle") || b.has("cpu"), b.rounds, b.idleRound},
		{b.has("trips"), 1, b.tripsRound},
		{b.has("run"), b.rounds, b.commandRound},
		{b.has("cpu"), b.rounds, b.cpuRound},
		{true, b.burstRounds, b.burstRound},
	} {
		for i := 0; step.selected && i < step.rounds; i++ {
			if err := step.round(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}
