package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// warnings returns a warning for each part of a valid policy that will not work as its text
// suggests, given the current roles and vault shares. Each warning names the command that would
// achieve the intended effect.
func warnings(a *gate.Attempt, source policy.Source) (list []string, _ error) {
	statements, err := policy.Statements(source)
	if err != nil {
		return nil, err
	}
	for _, s := range statements {
		l := linter{Attempt: a, Statement: s}
		if l.checkNames(); s.Forbid {
			l.checkForbid()
		} else {
			l.checkPermit()
		}
		if l.err != nil {
			return nil, l.err
		}
		list = append(list, l.found...)
	}
	return list, nil
}

// linter collects the warnings about one statement.
type linter struct {
	*gate.Attempt
	policy.Statement
	found []string
	err   error
}

func (l *linter) warn(format string, args ...any) {
	if text := l.ID + " " + fmt.Sprintf(format, args...); !slices.Contains(l.found, text) {
		l.found = append(l.found, text)
	}
}

func (l *linter) checkNames() {
	for _, object := range l.Names {
		if l.Store.Index(object) == 0 {
			kind, n, _ := strings.Cut(object, "/")
			l.warn("names the %s %s, which does not exist: check the spelling, or run `hizo %[1]s create %[2]s`", kind, n)
		}
	}
}

func (l *linter) checkForbid() {
	// The suggested commands give a user, such as a team lead, a role in one vault only.
	const confine = "to limit a user to one team's vault, run `hizo vault delegate VAULT` and " +
		"`hizo role grant ROLE %[1]s --vault VAULT`, and revoke the cluster-wide role"
	user := "USER"
	if l.Principal.Kind == name.KindUser {
		user = l.Principal.Name
	}
	switch roles := l.rolesOfPrincipal(); {
	case l.Principal.Kind == name.KindWorkload || l.Home != "" || l.Kind == name.KindWorkload:
	case l.Actions == nil:
		l.warn("covers only the actions on secrets. It does not stop anyone from managing pipelines, workloads, roles or policies: "+confine, user)
	case slices.Contains(roles, policy.SecurityEngineer):
		l.warn("does not bind a SecurityEngineer, who can create a workload that gets the value: "+confine, user)
	}
}

// rolesOfPrincipal returns the roles that the statement's principal has in the statement's vault.
func (l *linter) rolesOfPrincipal() []string {
	if l.Principal.IsZero() {
		return []string{l.Role}
	}
	return l.requestOf(l.Principal, policy.List).Roles
}

// requestOf returns a request for an action on a resource in the statement's scope.
func (l *linter) requestOf(p name.Principal, action policy.Action) policy.Request {
	vault, n := cmp.Or(l.Vault, p.Vault()), l.Name
	t := gate.Subject{Action: action, Resource: policy.Secret(vault, n)}
	switch {
	case vault == "":
		t.Resource = policy.AnyVault()
	case action == policy.Lease:
		t.Resource = policy.LeaseRole(vault, n)
	case action == policy.Connect:
		t.Resource = policy.Upstream(vault, n)
	}
	who, _, err := l.Lookup(p)
	q, failure := l.RequestOf(who, "", &t)
	l.err = cmp.Or(l.err, err, failure)
	// The statement names no specific object, so include roles that are limited to a path, and
	// shares of single objects. Either is enough for the permit statement to have some effect.
	if n == "" {
		for _, b := range l.Store.VaultRoles(vault, p.String()) {
			q.Roles = append(slices.Clip(q.Roles), b.Role)
		}
		q.Foreign = q.Foreign && len(l.Store.SharesBetween(vault, p.Vault())) == 0
	}
	return q
}

func (l *linter) checkPermit() {
	l.checkScope()
	if l.Actions == nil {
		l.warn("does not permit every action. Revealing, storing and managing come only with a role: use `hizo role grant`")
		l.checkShare(policy.Inject)
	}
	for _, action := range l.Actions {
		if !l.checkShare(action) {
			l.checkRole(action)
		}
	}
}

// checkScope warns if a permit without a resource scope seems to reach other vaults: its conditions
// name one, or one shares something with the vault of its workloads.
func (l *linter) checkScope() {
	home := cmp.Or(l.Principal.Vault(), l.Home)
	if l.Vault != "" || home == "" && (!l.Principal.IsZero() || l.Role != "" || l.Kind == name.KindUser) {
		return
	}
	var other string
	for _, object := range l.Names {
		if vault, ok := strings.CutPrefix(object, "vault/"); ok && home != "" && vault != home {
			other = vault
		}
	}
	for _, share := range l.Store.SharesGiven("") {
		if other != "" {
			break
		} else if home == "" || share.With == home {
			other = share.Vault
		}
	}
	if other != "" {
		l.warn("applies only in a workload's own vault: to reach a share, use `hizo policy put` with a scope like "+
			"`resource in %s`", policy.Vault(other))
	}
}

// checkShare warns if the statement's workloads and resources are in different vaults. It reports
// whether it added a warning.
func (l *linter) checkShare(action policy.Action) bool {
	home := cmp.Or(l.Principal.Vault(), l.Home)
	if l.Kind == name.KindWorkload && l.Vault != "" && l.hasForeignWorkloads() {
		l.warn("applies only to the workloads of %s, and of vaults that it shares with: use `hizo vault share add %[1]s --with VAULT`", l.Vault)
	}
	if home == "" || !l.requestOf(name.Principal{Kind: name.KindWorkload, Name: home + "/"}, action).Foreign {
		return false
	}
	share := fsm.ShareName{Vault: l.Vault, Name: l.Name, Kind: cmp.Or(map[policy.Action]string{
		policy.Lease: fsm.ShareLeaseRole, policy.Connect: fsm.ShareUpstream,
	}[action], fsm.ShareSecret)}
	if l.Name == "" {
		share.Kind = fsm.ShareVault
	}
	l.warn("has no effect, because no policy crosses vaults: run `hizo vault share add %s --with %s`",
		grant.SharedResource(share), home)
	return true
}

func (l *linter) hasForeignWorkloads() bool {
	for workload := range l.Store.WorkloadsAfter("", "") {
		if name.VaultOf(workload) != l.Vault {
			return true
		}
	}
	return false
}

// checkRole warns if a permit statement has no effect because its principal lacks a required role.
func (l *linter) checkRole(action policy.Action) {
	q := policy.Request{Principal: name.Principal{Kind: name.KindUser}, Roles: []string{l.Role}, Action: action}
	holder := "NAME"
	switch {
	case !l.Principal.IsZero():
		q, holder = l.requestOf(l.Principal, action), l.Principal.String()
	case l.Role == policy.Writer: // workloads can be Writers too, and need no role for the other actions
		return
	case l.Role == "":
		if action == policy.Delete || action == policy.Destroy {
			l.warn("permits %s only to Writers: use `hizo role grant Writer NAME --vault %s`", action, cmp.Or(l.Vault, "VAULT"))
		} else if l.Kind == name.KindUser {
			l.warn("permits %s only to users with a role: use `hizo role grant PipelineOwner NAME --vault %s`",
				action, cmp.Or(l.Vault, "VAULT"))
		}
		return
	}
	role := policy.PipelineOwner
	if action == policy.Delete || action == policy.Destroy {
		role = policy.Writer
	}
	if policy.AlwaysForbidden(q) {
		l.warn("has no effect on %s without the role %s: run `hizo role grant %[2]s %s --vault %s`",
			action, role, holder, cmp.Or(l.Vault, l.Principal.Vault(), "VAULT"))
	}
}
