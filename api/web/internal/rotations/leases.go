package rotations

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// maxLeases is the number of leases after which the list stops loading. The list of one role shows
// those that were left out.
const maxLeases = 5000

var leaseBadges = map[string]badge{
	"creating": {"Creating", "info", "rot"},
	"active":   {"Active", "good", "ok"},
	"revoking": {"Revoking", "warn", "clock"},
	"failed":   {"Revocation failed", "bad", "fail"},
}

// lease adds what templates need to a lease.
type lease struct {
	*hizov1.Lease
	frame.Viewer
}

// RoleName returns the lease's role as VAULT/NAME.
func (l lease) RoleName() string { return l.Vault + "/" + l.Role }

// Badge returns the lease's state.
func (l lease) Badge() badge { return leaseBadges[l.State] }

// IsValid reports whether the lease has not been revoked.
func (l lease) IsValid() bool { return l.State == "creating" || l.State == "active" }

// holderVault returns the vault of the pipeline or workload that holds the lease. It differs from
// the role's vault if the role is shared.
func (l lease) holderVault() string {
	if workload, ok := strings.CutPrefix(l.Principal, "workload/"); ok {
		return name.VaultOf(workload)
	}
	return cmp.Or(name.VaultOf(l.Pipeline), l.Vault)
}

// MayRevoke reports whether the viewer can revoke the lease.
func (l lease) MayRevoke() bool {
	return l.IsValid() &&
		(l.Principal == l.Me.GetPrincipal() || mayChange(l.Viewer, l.Vault) || mayChange(l.Viewer, l.holderVault()))
}

// MayRetry reports whether the viewer can retry the lease's revocation.
func (l lease) MayRetry() bool {
	return l.State == "failed" && l.HasRole(policy.SecurityEngineer, policy.Operator)
}

var leaseTable = frame.Table[lease]{
	Placeholder: "Filter by user, role or holder",
	Text: func(l lease) string {
		return strings.Join([]string{l.Id, l.Username, l.RoleName(), l.Principal, l.Pipeline}, " ")
	},
	Filters: []frame.Filter[lease]{
		{Key: "active", Label: "Active", Match: lease.IsValid},
		{Key: "revoking", Label: "Revoking", Match: func(l lease) bool { return l.State == "revoking" }},
		{Key: "failed", Label: "Failed", Match: func(l lease) bool { return l.State == "failed" }},
	},
	Sorts: map[string]func(a, b lease) int{
		"role":    frame.By(lease.RoleName),
		"holder":  frame.By(func(l lease) string { return l.Principal }),
		"issued":  frame.By(func(l lease) int64 { return l.IssuedUnix }),
		"expires": frame.By(func(l lease) int64 { return l.ExpiresUnix }),
	},
	DefaultSort: "expires",
}

// leaseRole adds what templates need to a lease role.
type leaseRole struct {
	*hizov1.LeaseRole
	frame.Viewer
}

// FullName returns VAULT/NAME.
func (r leaseRole) FullName() string { return r.Vault + "/" + r.Name }

// Server returns the host, or the name of the Redis master.
func (r leaseRole) Server() string { return cmp.Or(r.Config["host"], r.Config["master"]) }

// MayChange reports whether the viewer can revoke the role's leases.
func (r leaseRole) MayChange() bool { return mayChange(r.Viewer, r.Vault) }

var roleTable = frame.Table[leaseRole]{
	Placeholder: "Filter by role or server",
	Text:        func(r leaseRole) string { return r.FullName() + " " + r.Kind + " " + r.Server() },
	Sorts: map[string]func(a, b leaseRole) int{
		"name":   frame.By(leaseRole.FullName),
		"kind":   frame.By(func(r leaseRole) string { return r.Kind }),
		"leases": frame.By(func(r leaseRole) uint32 { return r.Leases }),
	},
	DefaultSort: "name",
}

type leasesView struct {
	frame.Viewer
	Tabs       []frame.Link
	ShowsRoles bool
	Role       string // if set, only the leases of this role are shown
	Leases     []lease
	Roles      []leaseRole
	List       *frame.List
	Count      int  // rows of the selected tab, before filters
	Truncated  bool // there are more than maxLeases
	HasRoles   bool
	PutCommand string // creates a lease role; "" if the viewer may not
}

func loadLeases(r *frame.Request) (frame.Page, error) {
	tab, vault := r.Get("tab"), r.CurrentVault()
	if tab != "" && tab != "roles" {
		return frame.Page{}, frame.ErrNoPage
	}
	view := leasesView{Viewer: r.Viewer, ShowsRoles: tab == "roles", Role: r.Get("role")}
	roles, err := listRoles(r)
	if err != nil {
		return frame.Page{}, err
	}
	var leases []lease
	if leases, view.Truncated, err = listLeases(r, view.Role); err != nil {
		return frame.Page{}, err
	}
	leases = slices.DeleteFunc(leases, func(l lease) bool {
		return vault != "" && l.Vault != vault && l.holderVault() != vault
	})
	link := func(key, text string, count int) frame.Link {
		address := frame.URL("/leases", "vault", vault, "tab", key)
		return frame.Link{Text: text, URL: address, Count: strconv.Itoa(count), Current: key == tab}
	}
	view.Tabs = []frame.Link{link("", "Leases", len(leases)), link("roles", "Lease roles", len(roles))}
	view.HasRoles = len(roles) > 0
	example := cmp.Or(vault, "VAULT")
	commands := []string{"hizo lease list"}
	if view.ShowsRoles {
		view.Count, commands = len(roles), []string{frame.Command("hizo lease role list", example)}
		view.Roles, view.List = frame.Paginate(r, roles, roleTable)
	} else {
		view.Count = len(leases)
		view.Leases, view.List = frame.Paginate(r, leases, leaseTable)
	}
	if view.Role != "" {
		commands = []string{frame.Command("hizo lease list --role", view.Role)}
	}
	if mayChange(r.Viewer, vault) {
		view.PutCommand = frame.Command("hizo lease role put", example+"/ROLE", "--kind", "postgresql",
			"--admin", example+"/PATH", "--option", "host=HOST")
		commands = append(commands, view.PutCommand)
	}
	return frame.Page{Title: "Leases", Commands: commands, Data: view}, nil
}

func listRoles(r *frame.Request) (roles []leaseRole, _ error) {
	all, err := frame.AllPages(func(after *string) (*hizov1.ListLeaseRolesResponse, error) {
		return hizov1.NewLeaseServiceClient(r.Conn).ListRoles(r.Ctx,
			&hizov1.ListLeaseRolesRequest{Vault: r.CurrentVault(), After: after})
	}, (*hizov1.ListLeaseRolesResponse).GetRoles)
	for _, role := range all {
		roles = append(roles, leaseRole{role, r.Viewer})
	}
	return roles, err
}

// listLeases returns the leases of a role, or of all roles if `role` is "".
func listLeases(r *frame.Request, role string) (leases []lease, truncated bool, _ error) {
	for req := (&hizov1.ListLeasesRequest{Role: role}); len(leases) < maxLeases; {
		page, err := hizov1.NewLeaseServiceClient(r.Conn).List(r.Ctx, req)
		if err != nil {
			return nil, false, err
		}
		for _, l := range page.Leases {
			leases = append(leases, lease{l, r.Viewer})
		}
		if req.After = page.Next; page.Next == "" {
			return leases, false, nil
		}
	}
	return leases, true, nil
}
