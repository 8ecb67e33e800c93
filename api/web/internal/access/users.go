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

// member is a row of the list of users: a user, or a single sign-on group that has a role.
type member struct {
	Principal, Name string
	Group, Disabled bool
	Since           int64 // when the user was created or, if that is not visible, first got a role
	Roles           []*hizov1.RoleBinding
}

func (m *member) roleText() string {
	var text []string
	for _, b := range m.Roles {
		text = append(text, describeRole(b))
	}
	return strings.Join(text, " ")
}

type usersView struct {
	frame.Viewer
	Rows  []*member
	List  *frame.List
	Count int
	// Everyone is false for a team's lead, who sees only who has a role in the team's vaults.
	Everyone bool
	Admin    bool // whether the viewer is a SecurityEngineer of the whole cluster
	Grants   bool
}

func listRoles(r *frame.Request, vault string) ([]*hizov1.RoleBinding, error) {
	return frame.AllPages(func(after *string) (*hizov1.ListRolesResponse, error) {
		return hizov1.NewIdentityServiceClient(r.Conn).ListRoles(r.Ctx, &hizov1.ListRolesRequest{Vault: vault, After: after})
	}, (*hizov1.ListRolesResponse).GetBindings)
}

func listUsers(r *frame.Request) ([]*hizov1.Identity, error) {
	return frame.AllPages(func(after *string) (*hizov1.ListIdentitiesResponse, error) {
		return hizov1.NewIdentityServiceClient(r.Conn).ListUsers(r.Ctx, &hizov1.ListIdentitiesRequest{After: after})
	}, (*hizov1.ListIdentitiesResponse).GetIdentities)
}

// listMembers returns the users and groups, sorted by name. With a vault, it returns those that have
// a role in it, or a cluster-wide role that the viewer may see.
func listMembers(r *frame.Request, vault string) (members []*member, err error) {
	var users []*hizov1.Identity
	scope := vault
	if r.Sees("") {
		if users, err = listUsers(r); err != nil {
			return nil, err
		}
		scope = ""
	}
	bindings, err := listRoles(r, scope)
	known := map[string]*member{}
	add := func(principal string, since int64) *member {
		if known[principal] == nil {
			kind, name, _ := strings.Cut(principal, "/")
			known[principal] = &member{Principal: principal, Name: name, Group: kind == "group", Since: since}
			members = append(members, known[principal])
		}
		return known[principal]
	}
	for _, u := range users {
		add(u.GetPrincipal(), u.GetCreatedUnix()).Disabled = u.GetDisabled()
	}
	for _, b := range bindings {
		if !strings.HasPrefix(b.GetPrincipal(), "workload/") && (vault == "" || b.GetVault() == "" || b.GetVault() == vault) {
			m := add(b.GetPrincipal(), b.GetCreatedUnix())
			m.Roles, m.Since = append(m.Roles, b), min(m.Since, b.GetCreatedUnix())
		}
	}
	slices.SortFunc(members, func(a, b *member) int { return cmp.Compare(a.Name, b.Name) })
	return slices.DeleteFunc(members, func(m *member) bool { return vault != "" && len(m.Roles) == 0 }), err
}

func loadUsers(r *frame.Request) (frame.Page, error) {
	vault := r.CurrentVault()
	members, err := listMembers(r, vault)
	v := usersView{
		Viewer: r.Viewer, Count: len(members), Everyone: r.Sees(""), Admin: r.HasRole(policy.SecurityEngineer),
		Grants: r.HasRoleAnywhere(policy.SecurityEngineer),
	}
	filters := []frame.Filter[*member]{
		{Key: "engineers", Label: "SecurityEngineers", Match: func(m *member) bool {
			return slices.ContainsFunc(m.Roles, func(b *hizov1.RoleBinding) bool { return b.Role == policy.SecurityEngineer })
		}},
		{Key: "groups", Label: "Groups", Match: func(m *member) bool { return m.Group }},
	}
	commands := []string{"hizo role list"}
	if vault != "" {
		commands = []string{frame.Command("hizo role list --vault", vault)}
	}
	if v.Everyone {
		commands = append([]string{"hizo user list"}, commands...)
		filters = append(filters,
			frame.Filter[*member]{Key: "no-role", Label: "No role", Match: func(m *member) bool { return len(m.Roles) == 0 }},
			frame.Filter[*member]{Key: "disabled", Label: "Disabled", Match: func(m *member) bool { return m.Disabled }})
	}
	v.Rows, v.List = frame.Paginate(r, members, frame.Table[*member]{
		Placeholder: "Filter by name or role", Filters: filters, DefaultSort: "name",
		Text: func(m *member) string { return m.Name + " " + m.roleText() },
		Sorts: map[string]func(a, b *member) int{
			"name":  frame.By(func(m *member) string { return m.Name }),
			"roles": frame.By((*member).roleText),
			"since": frame.By(func(m *member) int64 { return m.Since }),
		},
	})
	return frame.Page{Title: "Users", Commands: commands, Data: v}, err
}

type userView struct {
	*identity
	Tab      string
	Tabs     []frame.Link
	Roles    []*hizov1.RoleBinding
	Passkeys []*hizov1.Passkey
}

func loadUser(r *frame.Request) (frame.Page, error) {
	who, err := loadIdentity(r, name.Principal{Kind: name.KindUser, Name: r.Get("name")}.String())
	if err != nil {
		return frame.Page{}, err
	}
	v := userView{identity: who, Tab: cmp.Or(r.Get("tab"), "access")}
	for _, tab := range [][2]string{{"access", "Access"}, {"sessions", "Sessions"}, {"values", "Values received"}} {
		v.Tabs = append(v.Tabs, frame.Link{
			Text: tab[1], URL: frame.URL("/user", "name", who.Name, "tab", tab[0]), Current: tab[0] == v.Tab,
		})
	}
	commands := []string{identityCommand("show", who.Principal)}
	switch v.Tab {
	case "access":
		err = v.loadAccess(r)
	case "sessions":
		who.loadLeases(r)
		commands = append(commands, frame.Command("hizo lease list --identity", who.Principal))
	case "values":
		who.loadValues(r)
		commands = append(commands, frame.Command("hizo audit what", who.Principal)+who.sinceFlag())
	default:
		err = frame.ErrNoPage
	}
	return frame.Page{Title: who.Name, Commands: commands, Data: v}, err
}

func (v *userView) loadAccess(r *frame.Request) error {
	all, err := listRoles(r, "")
	if err != nil {
		return err
	}
	v.Roles = slices.DeleteFunc(all, func(b *hizov1.RoleBinding) bool { return b.GetPrincipal() != v.Principal })
	keys, err := hizov1.NewPasskeyServiceClient(r.Conn).GetPasskeys(r.Ctx, &hizov1.GetPasskeysRequest{User: v.Name})
	v.Passkeys = keys.GetPasskeys()
	return err
}
