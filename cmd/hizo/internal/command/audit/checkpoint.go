package audit

import (
	"io"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type checkpointCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the checkpoint to this file (default: standard output)."`
}

// Run writes the newest statement about the log that the members signed. Kept where no node can reach it, it later
// shows whether records were removed.
func (c *checkpointCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Audit().LatestCheckpoint(s.Ctx, &hizov1.CheckpointRequest{})
	if err != nil {
		return err
	}
	if c.Output == "" {
		_, err := io.WriteString(s.Stdout, r.GetCheckpoint())
		return err
	}
	return cli.WritePrivate(c.Output, []byte(r.GetCheckpoint()))
}
