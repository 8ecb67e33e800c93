// Package role implements `hizo role`, which grants and revokes roles.
package role

import (
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo role`.
type Cmd struct {
	Grant  grantCmd  `cmd:"" help:"Grant a role to a user."`
	Revoke revokeCmd `cmd:"" help:"Revoke a role from a user."`
	List   listCmd   `cmd:"" help:"List who has which role."`
}

// Help is the help text for a role argument. The `help` struct tags refer to it as ${role}.
const Help = "SecurityEngineer, Auditor, Operator or PipelineOwner."

// roleOf holds the role and user arguments of a command.
type roleOf struct {
	Role string `arg:"" help:"${role}"`
	Name string `arg:"" help:"Name of the user, as NAME or user/NAME."`
}

type grantCmd struct{ roleOf }

func (c *grantCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Identities().GrantRole(s.Ctx, &hizov1.RoleRequest{Role: c.Role, Name: c.Name})
	return showRoles(s, c.Name, r, err)
}

type revokeCmd struct{ roleOf }

func (c *revokeCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Identities().RevokeRole(s.Ctx, &hizov1.RoleRequest{Role: c.Role, Name: c.Name})
	return showRoles(s, c.Name, r, err)
}

// showRoles prints the roles that a user has after a change, or returns err if the change failed.
func showRoles(s *cli.Session, user string, r *hizov1.RoleResponse, err error) error {
	if affected := r.GetPipelines(); len(affected) > 0 {
		s.Note("warning: by changing an address, this Writer can make these pipelines send their other values there: %s",
			strings.Join(affected, ", "))
	}
	return s.ShowResult(r, err, cli.Pair("roles of "+user, cli.OrDash(strings.Join(r.GetRoles(), ", "))))
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Identities().ListRoles(s.Ctx, &hizov1.ListRolesRequest{})
	t := cli.Table{Head: []string{"ROLE", "PRINCIPAL", "BY", "SINCE"}}
	for _, b := range l.GetBindings() {
		t.Add(b.GetRole(), b.GetPrincipal(), cli.OrDash(b.GetBy()), cli.FormatTime(b.GetCreatedUnix()))
	}
	return s.ShowResult(l, err, t)
}
