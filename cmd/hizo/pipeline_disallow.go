package main

import (
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type pipelineDisallowCmd pipelineAllowCmd

func (c *pipelineDisallowCmd) Run(s *session, cl *client.Client) error {
	return s.showPipeline(cl.Pipelines().SetUsers(s.ctx, &hizov1.SetUsersRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Users: c.User, Remove: true}))
}
