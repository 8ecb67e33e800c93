package run

import (
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
)

// scanOutputs searches the paths of --scan for the run's values, and returns the run's exit code. A
// command that has failed keeps its own. The report goes to standard error, because standard output
// belongs to the command.
func (c *Cmd) scanOutputs(s *cli.Session, t *tracker, ignore leaks.Ignore, code int) error {
	t.mu.Lock()
	x := leaks.NewSearch(s, t.known, ignore)
	t.mu.Unlock()
	x.Paths(c.Scan)
	report, err := x.Finish()
	if err != nil {
		return err
	}
	if len(report.Findings) > 0 {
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
