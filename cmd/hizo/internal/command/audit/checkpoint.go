package audit

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

const signingDelay = "records are signed about every 10 seconds, so the newest ones may be missing"

type checkpointCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the checkpoint to this file (default: standard output)."`
}

// Run writes the newest audit checkpoint that the cluster members signed. A checkpoint that is
// stored outside the cluster can later prove that no records were removed from the log.
func (c *checkpointCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Audit().LatestCheckpoint(s.Ctx, &hizov1.CheckpointRequest{})
	if err != nil {
		return err
	}
	s.Note("the checkpoint covers %d records, up to %s; %s", r.GetSize(), cli.FormatTimeMilli(r.GetTimeUnixMs()),
		signingDelay)
	if c.Output == "" {
		return s.ShowDocument("checkpoint", r.GetCheckpoint())
	}
	return s.ShowFile(c.Output, cli.WritePrivate(c.Output, []byte(r.GetCheckpoint())))
}
