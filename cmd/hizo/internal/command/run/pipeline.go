package run

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// selectPipeline sets s.Pipeline from --pipeline, else from HIZO_PIPELINE or the project file.
func (c *Cmd) selectPipeline(s *cli.Session) (err error) {
	if s.Pipeline = c.Pipeline.name; s.Pipeline == "" {
		s.Pipeline, err = s.DefaultPipeline(c.LogsIn(s))
	}
	return err
}

// pipelineFlag is the --pipeline flag, whose VAULT/NAME value is optional.
type pipelineFlag struct {
	given bool
	name  string
}

// Decode implements kong.MapperValue.
func (f *pipelineFlag) Decode(ctx *kong.DecodeContext) error {
	f.given = true
	if next := ctx.Scan.Peek(); next.IsEOL() ||
		next.Type != kong.FlagValueToken && strings.HasPrefix(next.String(), "-") {
		return nil
	}
	f.name = ctx.Scan.Pop().String()
	if _, err := name.ParsePipeline(f.name); err != nil {
		return fmt.Errorf("%w (put the command after --)", err)
	}
	return nil
}
