package pipeline

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type keyCmd struct {
	pipelineOf
	Rotate bool         `help:"Generate a new key before printing it. Afterward, update your files with \"hizo pipeline reencrypt\"."`
	Keep   cli.Duration `default:"30d" placeholder:"TIME" help:"How long variables encrypted with older keys remain usable, such as 30d, 12h or 0s. Applies only with --rotate."`
	Output string       `short:"o" type:"path" placeholder:"FILE" help:"Write the key to a file instead of standard output."`
}

func (c *keyCmd) Run(s *cli.Session, cl *client.Client) error {
	p := c.Pipeline
	var out *hizov1.PipelineKeyResponse
	var err error
	if c.Rotate {
		out, err = cl.Pipelines().RotatePipelineKey(s.Ctx, &hizov1.RotatePipelineKeyRequest{
			Vault: p.Vault, Name: p.Name, KeepSeconds: c.Keep.Seconds(),
		})
	} else {
		out, err = cl.Pipelines().GetPipelineKey(s.Ctx, &hizov1.GetPipelineKeyRequest{Vault: p.Vault, Name: p.Name})
	}
	if err != nil {
		return err
	}
	if c.Rotate {
		old := fmt.Sprintf("can decrypt until %s: re-encrypt its variables before that (hizo pipeline reencrypt FILE...)", cli.FormatTime(out.GetOldUntilUnix()))
		if c.Keep.Seconds() == 0 {
			old = "can't decrypt any more"
		}
		s.Note("new key %s; the old key %s %s", out.GetKey().GetId(), out.GetOldId(), old)
	}
	if c.Output != "" {
		return s.ShowFile(c.Output, cli.WriteOver(c.Output, out.GetFile(), 0o644))
	}
	if s.Flags.Format != "table" {
		return s.Show(out, cli.Table{})
	}
	_, err = s.Stdout.Write(out.GetFile())
	return err
}
