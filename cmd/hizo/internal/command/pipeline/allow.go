package pipeline

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type allowCmd struct {
	pipelineOf
	User []string `arg:"" name:"who" help:"Users (user/NAME), single sign-on groups (group/NAME) or workloads (workload/VAULT/NAME). A workload runs one pipeline at most."`
}

// change allows or disallows the users and groups, and then the workloads.
func (c *allowCmd) change(s *cli.Session, cl *client.Client, remove bool) (p *hizov1.Pipeline, err error) {
	var users, workloads []string
	for _, who := range c.User {
		// Other commands name a workload as VAULT/NAME.
		if kind, name, _ := strings.Cut(who, "/"); kind == c.Pipeline.Vault && kind != "user" && kind != "group" &&
			name != "" && !strings.Contains(name, "/") {
			who = "workload/" + who
		}
		if workload, ok := strings.CutPrefix(who, "workload/"+c.Pipeline.Vault+"/"); ok {
			workloads = append(workloads, workload)
		} else if strings.HasPrefix(who, "workload/") {
			return nil, fmt.Errorf("%s: only workloads of the pipeline's vault can run it: write workload/%s/NAME", who,
				c.Pipeline.Vault)
		} else {
			users = append(users, who)
		}
	}
	if len(users) > 0 {
		p, err = cl.Pipelines().SetUsers(s.Ctx, &hizov1.SetUsersRequest{
			Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Users: users, Remove: remove,
		})
	}
	if err != nil || len(workloads) == 0 {
		return p, err
	}
	req := &hizov1.SetIdentitiesRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, Add: workloads}
	if remove {
		req.Add, req.Remove = nil, workloads
	}
	if p, err = cl.Pipelines().SetIdentities(s.Ctx, req); err != nil && len(users) > 0 {
		s.Note("the change was made only for %s", strings.Join(users, ", "))
	}
	return p, err
}

func (c *allowCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := c.change(s, cl, false)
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
