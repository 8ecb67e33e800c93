package pipeline

import (
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type allowCmd struct {
	pipelineOf
	User []string `arg:"" name:"who" help:"Users (user/NAME) or single sign-on groups (group/NAME)."`
}

func (c *allowCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := cl.Pipelines().SetUsers(s.Ctx, &hizov1.SetUsersRequest{
		Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Users: c.User,
	})
	if err == nil {
		s.Note("%s can now use `hizo run --pipeline %s -- COMMAND`. The command can print the values that it gets.",
			strings.Join(c.User, ", "), c.Pipeline)
		noteAllFields(s, p.GetVariables())
	}
	return showPipeline(s, p, err)
}

// noteAllFields warns about references that select all fields of a secret, because the pipeline
// will also get fields that are added later.
func noteAllFields(s *cli.Session, variables []*hizov1.PipelineVariable) {
	for _, v := range variables {
		if ref, _ := name.ParseGrant(v.GetReference()); ref.Field == name.AllFields && ref.Version == 0 {
			s.Note("Runs get all fields of %s, also those that are added later. Names such as PATH are left out.",
				ref.Resource)
		}
	}
}
