package audit

import (
	"errors"
	"io"
	"os"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

type exportCmd struct {
	From   uint64 `placeholder:"SEQUENCE" help:"First record (default: the oldest that the nodes have)."`
	To     uint64 `placeholder:"SEQUENCE" help:"Last record (default: the last one that a checkpoint covers)."`
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the export to this file (default: standard output)."`
}

func (c *exportCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.To == 0 {
		s.Note("the export ends at the newest checkpoint; %s", signingDelay)
	}
	if c.Output == "" {
		return export(s, cl, c.From, c.To, s.Stdout)
	}
	err := atomicfile.Replace(c.Output, func(f *os.File) error { return export(s, cl, c.From, c.To, f) })
	return s.ShowFile(c.Output, err)
}

// export writes the audit records in a range of sequence numbers. If the upper bound is 0, the
// range ends at the newest checkpoint.
func export(s *cli.Session, cl *client.Client, from, to uint64, w io.Writer) error {
	chunks, err := cl.Audit().Export(s.Ctx, &hizov1.ExportRequest{From: from, To: to})
	if err != nil {
		return err
	}
	for {
		chunk, err := chunks.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := w.Write(chunk.GetData()); err != nil {
			return err
		}
	}
}
