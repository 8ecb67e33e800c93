package access

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func roleRoutes(h *frame.Handler) {
	h.Dialog("grant-role", frame.Dialog{Template: "access-grant", Load: loadGrant, Icon: "shield", Class: "medium"})
	h.Action("/roles/grant", frame.Action{Do: grant})
	h.Dialog("revoke-role", frame.Dialog{Template: "access-revoke", Load: loadRevoke, Icon: "shield"})
	h.Action("/roles/revoke", frame.Action{Do: revoke})
}

// role describes a role to the person who grants it.
type role struct {
	Name, Allows string
	ClusterOnly  bool
}

var roles = []role{
	{policy.PipelineOwner, "Creates pipelines and encrypts their variables.", false},
	{policy.Writer, "Changes the secrets of one vault, but cannot reveal them.", false},
	{policy.SecurityEngineer, "Reveals values, and manages secrets and access.", false},
	{policy.Auditor, "Reads the audit log and settings, but no values. Cluster-wide.", true},
	{policy.Operator, "Manages nodes, keys and backups. Cluster-wide.", true},
}

// describeRole returns a text such as "Writer in ml/keys".
func describeRole(b *hizov1.RoleBinding) string {
	if b.GetVault() == "" {
		return b.GetRole()
	}
	return b.GetRole() + " in " + strings.TrimSuffix(b.GetVault()+"/"+b.GetPath(), "/")
}

// roleForm is the data of the fields that select a role and its scope.
type roleForm struct {
	frame.Viewer
	Principal string
	Admin     bool // whether the viewer can grant cluster-wide roles, and create users
	Roles     []role
	Vaults    []string
	Vault     string   // preselected
	Users     []string // suggestions for Principal

	// The remaining fields are set for invitations.
	Nonce string
	SSO   bool
}

func loadRoleForm(r *frame.Request) (*roleForm, error) {
	f := &roleForm{Viewer: r.Viewer, Principal: r.Get("principal"), Admin: r.HasRole(policy.SecurityEngineer)}
	f.Roles = slices.DeleteFunc(slices.Clone(roles), func(role role) bool { return role.ClusterOnly && !f.Admin })
	p, _ := name.ParseGrantee(f.Principal) // the action reports an invalid name
	f.Vault = cmp.Or(p.Vault(), r.CurrentVault())
	var err error
	f.Vaults, err = r.Vaults(policy.SecurityEngineer)
	return f, err
}

func loadGrant(r *frame.Request) (frame.Page, error) {
	f, err := loadRoleForm(r)
	if err == nil && f.Admin && f.Principal == "" {
		var users []*hizov1.Identity
		users, err = listUsers(r)
		for _, u := range users {
			f.Users = append(f.Users, strings.TrimPrefix(u.GetPrincipal(), "user/"))
		}
	}
	example := &hizov1.RoleRequest{Role: "ROLE", Name: cmp.Or(f.Principal, "NAME"), Vault: cmp.Or(f.Vault, "VAULT")}
	return frame.Page{Title: "Grant role", Data: f, Commands: []string{roleCommand("grant", example)}}, err
}

func roleCommand(verb string, req *hizov1.RoleRequest) string {
	// The role and the name can come from a link. No valid one starts with a dash, which would make it a flag.
	args := []string{strings.TrimLeft(req.GetRole(), "-"), strings.TrimLeft(req.GetName(), "-")}
	if req.GetVault() != "" {
		args = append(args, "--vault", req.GetVault())
	}
	if req.GetPath() != "" {
		args = append(args, "--path", req.GetPath())
	}
	return frame.Command("hizo role "+verb, args...)
}

func roleRequest(r *frame.Request, principal string) *hizov1.RoleRequest {
	return &hizov1.RoleRequest{Role: r.Get("role"), Name: principal, Vault: r.Get("vault"), Path: r.Get("path")}
}

// checkRole rejects a role that cannot have the selected scope. The service checks the same, but
// names the CLI's flags, and an invitation would have created the user by then.
func checkRole(req *hizov1.RoleRequest) error {
	user := name.Principal{Kind: name.KindUser}
	switch {
	case !policy.IsRole(req.GetRole()):
		return frame.InvalidField("role", "Select a role.")
	case req.GetPath() != "" && req.GetRole() != policy.Writer:
		return frame.InvalidField("path", "Only a Writer can be limited to a path.")
	case req.GetRole() == policy.Writer && req.GetVault() == "":
		return frame.InvalidField("vault", "A Writer always has one vault. Select it.")
	case !policy.CanHold(user, req.GetRole(), req.GetVault()):
		return frame.InvalidField("vault", "The role "+req.GetRole()+" is always cluster-wide. Select “Whole cluster”.")
	case req.GetPath() != "":
		_, err := name.Path(req.GetPath())
		return frame.OnField("path", err)
	}
	return nil
}

func grant(r *frame.Request) (frame.Outcome, error) {
	req := roleRequest(r, r.Get("principal"))
	if err := checkRole(req); err != nil {
		return frame.Outcome{}, err
	}
	granted, err := hizov1.NewIdentityServiceClient(r.Conn).GrantRole(r.Ctx, req)
	out := frame.Outcome{Message: "`" + req.GetName() + "` now has the role " + describeRole(bindingOf(req)) + "."}
	if len(granted.GetPipelines()) > 0 {
		out.Block, out.Data = "access-granted", granted.GetPipelines()
	}
	return out, frame.OnField("principal", err)
}

func bindingOf(req *hizov1.RoleRequest) *hizov1.RoleBinding {
	return &hizov1.RoleBinding{Role: req.GetRole(), Principal: req.GetName(), Vault: req.GetVault(), Path: req.GetPath()}
}

type revokeView struct {
	*hizov1.RoleBinding
	Self bool
}

// loadRevoke takes the vault from the parameter "in", because a dialog inherits "vault" from the
// vault switcher, which would turn a cluster-wide role into another one.
func loadRevoke(r *frame.Request) (frame.Page, error) {
	req := roleRequest(r, r.Get("principal"))
	req.Vault = r.Get("in")
	return frame.Page{
		Title: "Revoke role", Commands: []string{roleCommand("revoke", req)},
		Data: revokeView{bindingOf(req), req.GetName() == r.Me.GetPrincipal()},
	}, nil
}

func revoke(r *frame.Request) (frame.Outcome, error) {
	req := roleRequest(r, r.Get("principal"))
	_, err := hizov1.NewIdentityServiceClient(r.Conn).RevokeRole(r.Ctx, req)
	return frame.Outcome{
		Message: "`" + req.GetName() + "` no longer has the role " + describeRole(bindingOf(req)) + ".",
	}, err
}
