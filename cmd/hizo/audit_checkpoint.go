package main

import (
	"fmt"
	"io"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
)

type auditCheckpointCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the checkpoint to this file (default: standard output)."`
}

// Run writes the newest statement about the log that the members signed. Kept where no node can reach it, it later
// shows whether records were removed.
func (c *auditCheckpointCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Audit().LatestCheckpoint(s.ctx, &hizov1.CheckpointRequest{})
	if err != nil {
		return err
	}
	if c.Output == "" {
		_, err := io.WriteString(s.stdout, r.GetCheckpoint())
		return err
	}
	return writePrivate(c.Output, []byte(r.GetCheckpoint()))
}

func readCheckpoint(path string) (audit.Note, error) {
	b, err := readFile(path, 1<<20)
	if err != nil {
		return audit.Note{}, fmt.Errorf("checkpoint: %w", err)
	}
	note, err := audit.ParseCheckpoint(b)
	if err != nil {
		return note, fmt.Errorf("%s: %w; `hizo audit checkpoint` writes one", path, err)
	}
	return note, nil
}
