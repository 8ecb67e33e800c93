// Package role implements `hizo role`, which grants and revokes roles.
package role

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

// Cmd is `hizo role`.
type Cmd struct {
	Grant  grantCmd  `cmd:"" help:"Grant a role, cluster-wide or in one vault."`
	Revoke revokeCmd `cmd:"" help:"Revoke a role. Without --path, a Writer loses all paths in the vault."`
	List   listCmd   `cmd:"" help:"List who has which role."`
}

// Help is the help text for a role argument. The `help` struct tags refer to it as ${role}.
const Help = "SecurityEngineer, Auditor, Operator, PipelineOwner or Writer."

// roleOf holds the arguments that identify a role binding.
type roleOf struct {
	Role  string `arg:"" help:"${role}"`
	Name  string `arg:"" name:"who" help:"A user (NAME or user/NAME), group/NAME or workload/VAULT/NAME."`
	Vault string `placeholder:"VAULT" help:"Vault in which the role counts (default: cluster-wide). Required for Writer."`
	Path  string `placeholder:"PATH" help:"Limit a Writer to this secret and those below it."`
}

func (c *roleOf) request() *hizov1.RoleRequest {
	return &hizov1.RoleRequest{Role: c.Role, Name: c.Name, Vault: c.Vault, Path: c.Path}
}

type grantCmd struct{ roleOf }

func (c *grantCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Identities().GrantRole(s.Ctx, c.request())
	if client.IsReason(err, hizov1.ReasonExists) {
		s.Note("%s already has this role: nothing was changed", c.Name)
		r, err = c.held(s, cl)
	}
	return c.show(s, r, err)
}

// held returns the roles that the principal has in the vault, or cluster-wide without a vault.
func (c *roleOf) held(s *cli.Session, cl *client.Client) (*hizov1.RoleResponse, error) {
	who, err := name.ParseGrantee(c.Name)
	if err != nil {
		return nil, err
	}
	l, err := cl.Identities().ListRoles(s.Ctx, &hizov1.ListRolesRequest{Vault: c.Vault})
	r := &hizov1.RoleResponse{}
	for _, b := range l.GetBindings() {
		switch {
		case b.GetPrincipal() != who.String() || b.GetVault() != c.Vault:
		case b.GetPath() == "":
			r.Roles = append(r.Roles, b.GetRole())
		default:
			r.WriterPaths = append(r.WriterPaths, b.GetPath())
		}
	}
	return r, err
}

type revokeCmd struct{ roleOf }

func (c *revokeCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Identities().RevokeRole(s.Ctx, c.request())
	if len(r.GetRoles()) == 0 && (err == nil || client.IsReason(err, hizov1.ReasonNotFound)) {
		c.noteOtherAccess(s, cl)
	}
	return c.show(s, r, err)
}

// noteOtherAccess lists the principal's roles in other scopes, and the pipelines that it can run without a role.
// It ignores errors, because callers who revoke their own role can no longer list these.
func (c *revokeCmd) noteOtherAccess(s *cli.Session, cl *client.Client) {
	who, _ := name.ParseGrantee(c.Name) // the cluster has validated it
	roles, err := cl.Identities().ListRoles(s.Ctx, &hizov1.ListRolesRequest{})
	if err != nil {
		return
	}
	for _, b := range roles.GetBindings() {
		if b.GetPrincipal() == who.String() && b.GetVault() != c.Vault {
			scope := "cluster-wide"
			if b.GetVault() != "" {
				scope = "in " + identities.Scope(b)
			}
			s.Note("%s still has the role %s %s", who, b.GetRole(), scope)
		}
	}
	pipelines, _ := cli.ListAllPipelines(s.Ctx, cl, c.Vault)
	for _, p := range pipelines.GetItems() {
		if slices.Contains(p.GetRunners(), who.String()) {
			s.Note("%s can still run %s: revoke that with `hizo pipeline disallow %[2]s %[3]s`",
				who, p.GetVault()+"/"+p.GetName(), name.ShellWord(who.String()))
		}
	}
}

// show prints the roles that the principal has after a change, or returns err if the change failed.
func (c *roleOf) show(s *cli.Session, r *hizov1.RoleResponse, err error) error {
	if affected := r.GetPipelines(); len(affected) > 0 {
		s.Note("warning: by changing an address, this Writer can make these pipelines send their other values there: %s",
			strings.Join(affected, ", "))
	}
	label := "cluster-wide roles of " + c.Name
	if c.Vault != "" {
		label = "roles of " + c.Name + " in " + c.Vault
	}
	roles := slices.Clone(r.GetRoles())
	for _, path := range r.GetWriterPaths() {
		roles = append(roles, "Writer of "+c.Vault+"/"+path)
	}
	return s.ShowResult(r, err, cli.Pair(label, cli.OrDash(strings.Join(roles, ", "))))
}

type listCmd struct {
	Vault string `placeholder:"VAULT" help:"List only the roles that were granted in this vault."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Identities().ListRoles(s.Ctx, &hizov1.ListRolesRequest{Vault: c.Vault})
	t := cli.Table{Head: []string{"ROLE", "PRINCIPAL", "SCOPE", "BY", "SINCE"}}
	for _, b := range l.GetBindings() {
		t.Add(b.GetRole(), b.GetPrincipal(), cmp.Or(identities.Scope(b), "(cluster)"), cli.OrDash(b.GetBy()),
			cli.FormatTime(b.GetCreatedUnix()))
	}
	return s.ShowResult(l, err, t)
}
