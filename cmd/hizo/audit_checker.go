package main

import (
	"io"

	"github.com/hizo/hizo/cluster/audit"
)

type auditCheckerCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the page to this file (default: standard output)."`
}

func (c *auditCheckerCmd) Run(s *session) error {
	if c.Output == "" {
		_, err := io.WriteString(s.stdout, audit.Checker())
		return err
	}
	return writePrivate(c.Output, []byte(audit.Checker()))
}
