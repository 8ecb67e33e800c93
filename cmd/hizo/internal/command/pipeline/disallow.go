package pipeline

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type disallowCmd allowCmd

func (c *disallowCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Pipelines().SetUsers(s.Ctx, &hizov1.SetUsersRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Users: c.User, Remove: true,
	})
	return showPipeline(s, resp, err)
}
