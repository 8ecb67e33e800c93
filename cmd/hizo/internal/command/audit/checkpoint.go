package audit

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type checkpointCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the checkpoint to this file (default: standard output)."`
}

// Run writes the newest checkpoint that the members signed. A copy stored outside the cluster later
// shows whether records were removed.
func (c *checkpointCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Audit().LatestCheckpoint(s.Ctx, &hizov1.CheckpointRequest{})
	if err != nil {
		return err
	}
	if c.Output == "" {
		return s.ShowDocument("checkpoint", r.GetCheckpoint())
	}
	return s.ShowFile(c.Output, cli.WritePrivate(c.Output, []byte(r.GetCheckpoint())))
}
