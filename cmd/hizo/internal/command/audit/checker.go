package audit

import (
	"io"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type checkerCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the page to this file (default: standard output)."`
}

func (c *checkerCmd) Run(s *cli.Session) error {
	if c.Output == "" {
		_, err := io.WriteString(s.Stdout, audit.Checker())
		return err
	}
	return cli.WritePrivate(c.Output, []byte(audit.Checker()))
}
