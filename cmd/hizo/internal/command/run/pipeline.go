package run

import "github.com/hizo/hizo/cmd/hizo/internal/cli"

// selectPipeline sets s.Pipeline from --pipeline, else from HIZO_PIPELINE or the project file.
func (c *Cmd) selectPipeline(s *cli.Session) (err error) {
	if s.Pipeline = c.Pipeline.name; s.Pipeline == "" {
		s.Pipeline, err = s.DefaultPipeline(c.LogsIn(s))
	}
	return err
}
