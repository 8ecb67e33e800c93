package audit

import (
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type checkerCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the page to this file (default: standard output)."`
}

func (c *checkerCmd) Run(s *cli.Session) error {
	if c.Output == "" {
		return s.ShowDocument("html", audit.Checker())
	}
	return s.ShowFile(c.Output, cli.WritePrivate(c.Output, []byte(audit.Checker())))
}
