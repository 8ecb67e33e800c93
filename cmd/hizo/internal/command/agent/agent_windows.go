package agent

import (
	"errors"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo agent` on Windows, where it is not supported. It accepts any arguments, so that
// every invocation fails with the same error.
type Cmd struct {
	Arguments []string `arg:"" optional:"" passthrough:"all" help:"The agent does not run on Windows."`
}

func (Cmd) Run(*cli.Session) error {
	return errors.New("the agent does not run on Windows: use `hizo run`, or the client for Linux in WSL")
}
