package run

import (
	"context"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
)

// scanOutputs searches the paths of --scan for the run's values, and returns the run's exit code. A
// command that has failed keeps its own. The report goes to standard error, because standard output
// belongs to the command.
func (c *Cmd) scanOutputs(s *cli.Session, job *runJob, cluster *client.Client, ignore leaks.Ignore, code int) error {
	t := job.tracker
	t.mu.Lock()
	x := leaks.NewSearch(s, t.known, ignore)
	t.mu.Unlock()
	x.Paths(c.Scan)
	report, err := x.Finish()
	if err != nil {
		return err
	}
	if len(report.Findings) > 0 {
		if cluster != nil { // nil inside another run
			updateStates(s, job, cluster, report)
		}
		var table strings.Builder
		report.Table().Write(&table)
		s.Note("hizo: the command's outputs contain secrets:")
		for line := range strings.Lines(table.String()) {
			s.Note("%s", strings.TrimSuffix(line, "\n"))
		}
	}
	report.Summarize(s.Note)
	if code == 0 {
		code = report.ExitCode()
	}
	return &cli.ExitError{Code: code}
}

// stateTimeout limits how long an outage of the cluster delays the report.
const stateTimeout = 10 * time.Second

// updateStates finds out whether the values of the findings are still current. A job may not list
// versions, so it has each field injected again. If that fails, the state stays leaks.Injected.
func updateStates(s *cli.Session, job *runJob, cluster *client.Client, report *leaks.Report) {
	ctx, cancel := context.WithTimeout(s.Ctx, stateTimeout)
	defer cancel()
	stateOf := func(source leaks.Source) string {
		ref, err := name.ParseReference(name.Scheme + source.Secret + "#" + source.Field)
		if err != nil || source.State != leaks.Injected {
			return source.State
		}
		got, err := inject.Fetch(ctx, cluster.Secrets(),
			inject.Request{Execution: job.wants.Execution, References: []name.Reference{ref}, Scan: true})
		if err != nil {
			return source.State
		}
		defer got.Wipe()
		state := leaks.Old
		job.tracker.forScan(func(k *leaks.Known) {
			if k.Is(source, got.Values[0].Value.Reveal()) {
				state = leaks.Current
			}
		})
		return state
	}
	states := map[leaks.Source]string{}
	for i, f := range report.Findings {
		if states[f.Source] == "" {
			states[f.Source] = stateOf(f.Source)
		}
		report.Findings[i].State = states[f.Source]
	}
	report.Advise(nil)
}
