package pipeline

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type disallowCmd allowCmd

func (c *disallowCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := (*allowCmd)(c).change(s, cl, true)
	return showPipeline(s, resp, err)
}
