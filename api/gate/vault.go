package gate

import (
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// This file enforces the isolation between vaults. It decides which roles apply to a request, and
// whether the request accesses a resource that another vault has not shared.

// RequestOf builds the input to policy evaluation for principal `who` and the action in t. The
// principal is the caller, or comes from View.Lookup. If a user runs a pipeline, runVault is that
// pipeline's vault.
//
// The gate retries the call if the roles or shares that RequestOf read change before the command is
// applied.
func (a *Attempt) RequestOf(who *Caller, runVault string, t *Subject) (q policy.Request, err error) {
	q = policy.Request{
		Principal: who.Principal, Action: t.Action, Resource: t.Resource, Granted: t.Granted,
		Time: time.UnixMilli(a.Now), Addr: a.origin.addr, Method: who.Method, Claims: who.Claims,
		Confirmed: a.confirmed,
	}
	if q.Roles, err = a.rolesFor(who, t); err != nil {
		return q, err
	}
	q.Foreign, err = a.isForeign(who, runVault, t)
	return q, err
}

// RolesIn returns the caller's roles that apply to the action and resource in t: the cluster-wide
// roles, and the roles in the resource's vault.
func (a *Attempt) RolesIn(t Subject) ([]string, error) { return a.rolesFor(a.Caller, &t) }

func (a *Attempt) rolesFor(who *Caller, t *Subject) ([]string, error) {
	vaults := []string{t.Resource.Vault()}
	switch {
	case !t.Action.HasVaultScope():
		return who.Roles, nil
	// A cluster-wide SecurityEngineer gains nothing from vault roles here, so don't read them. If
	// the call depended on them, a team could force it to retry forever by changing the vault's
	// roles in a loop.
	case slices.Contains(who.Roles, policy.SecurityEngineer) && !t.Action.IsCustomizable():
		return who.Roles, nil
	case t.Resource.IsAnyVault():
		vaults = a.vaultsWithRoles(who)
	case vaults[0] == "":
		return who.Roles, nil
	default:
		a.dependOnGrants(vaults[0])
	}
	roles := slices.Clip(who.Roles)
	for _, vault := range vaults {
		bindings, err := a.bindingsIn(who, vault)
		if err != nil {
			return nil, err
		}
		for i := range bindings {
			if b := &bindings[i]; b.Path == "" || t.Action == policy.VaultList || t.Resource.IsUnder(b.Path) {
				roles = append(roles, b.Role)
			}
		}
	}
	return roles, nil
}

// RolePaths returns the paths to which the caller's roles in a vault are limited.
func (a *Attempt) RolePaths(vault string) (paths []string, _ error) {
	bindings, err := a.bindingsIn(a.Caller, vault)
	for i := range bindings {
		if path := bindings[i].Path; path != "" {
			paths = append(paths, path)
		}
	}
	return paths, err
}

// vaultRoles holds the verified role bindings of one principal and its groups in one vault.
type vaultRoles struct {
	who      *Caller
	vault    string
	index    uint64 // of fsm.ObjVaultGrants
	bindings []fsm.RoleBinding
}

func (a *Attempt) bindingsIn(who *Caller, vault string) ([]fsm.RoleBinding, error) {
	index := a.Store.Index(fsm.ObjVaultGrants(vault))
	if last := &a.vaultRoles; last.who == who && last.vault == vault && last.index == index {
		return last.bindings, nil
	}
	var bindings []fsm.RoleBinding
	for grantee := range who.Grantees() {
		for _, b := range a.Store.VaultRoles(vault, grantee) {
			b.Principal, b.Vault = grantee, vault // a binding that was copied from another key must fail
			if err := a.VerifyMAC(b, b.MAC, fsm.ObjVaultGrants(vault)); err != nil {
				return nil, err
			}
			if !a.IsWithheld(who, b) {
				bindings = append(bindings, b)
			}
		}
	}
	a.vaultRoles = vaultRoles{who, vault, index, bindings}
	return bindings, nil
}

// IsWithheld reports whether the vault role b is disabled for the current login of `who`. That is
// the case for the SecurityEngineer role after a device flow login, which can be phished. The SSO
// settings can turn this restriction off.
//
// Only the role is disabled, and the login stays valid. Otherwise one team could log out another
// team's users by granting them the role.
func (v View) IsWithheld(who *Caller, b fsm.RoleBinding) bool {
	if b.Role != policy.SecurityEngineer || who.Method != MethodDevice {
		return false
	}
	p, _ := v.Store.SSOProvider()
	return !p.DeviceEngineers || v.VerifyMAC(p, p.MAC, fsm.ObjSSO) != nil
}

// Grantees yields the principals whose grants apply to the caller: the caller, then its groups.
func (c *Caller) Grantees() iter.Seq[string] {
	return func(yield func(string) bool) {
		more := yield(c.Name)
		for i := 0; more && i < len(c.Groups); i++ {
			more = yield("group/" + c.Groups[i])
		}
	}
}

// vaultsWithRoles returns the sorted names of the vaults in which a principal or its groups have a
// role.
func (v View) vaultsWithRoles(who *Caller) (vaults []string) {
	for grantee := range who.Grantees() {
		vaults = append(vaults, v.Store.VaultsWithRoles(grantee)...)
	}
	slices.Sort(vaults)
	return slices.Compact(vaults)
}

// dependOnGrants makes the gate retry the call if the vault's roles, shares or group permissions
// change before the command is applied. Repeated calls have no further effect.
func (a *Attempt) dependOnGrants(vault string) {
	object := fsm.ObjVaultGrants(vault)
	if !slices.ContainsFunc(a.extraReads, func(r fsm.Read) bool { return r.Object == object }) {
		a.DependOn(object)
	}
}

// isForeign reports whether a job requests a resource in another vault that is not shared with the
// job's own vault. A job is a workload, or a user who runs a pipeline. For a user's access without
// a pipeline, it returns false, because the user's roles alone decide.
func (a *Attempt) isForeign(who *Caller, runVault string, t *Subject) (bool, error) {
	home := who.Principal.Vault()
	if home == "" {
		if !t.Granted {
			return false, nil
		}
		home = runVault
	}
	if vault := t.Resource.Vault(); vault == "" || vault == home || t.Shared || !t.Action.IsCustomizable() {
		return false, nil
	}
	if t.Action == policy.ConsumerList {
		return true, nil // a share covers values, not the names of the other team's jobs
	}
	shared, err := a.IsShared(t.Resource, home)
	return !shared, err
}

var shareKinds = map[string]string{
	"secret": fsm.ShareSecret, "lease role": fsm.ShareLeaseRole, "upstream": fsm.ShareUpstream,
}

// IsShared reports whether jobs in the vault `with` can be given access to r. That is true if r is
// in that vault, or if r's vault shares r with it. The result does not depend on whether r exists.
func (a *Attempt) IsShared(r policy.Resource, with string) (bool, error) {
	if r.Vault() == with {
		return true, nil
	}
	a.dependOnGrants(r.Vault())
	for _, n := range []fsm.ShareName{
		{Vault: r.Vault(), With: with, Kind: fsm.ShareVault},
		{Vault: r.Vault(), With: with, Kind: shareKinds[r.Kind()], Name: r.Name()},
	} {
		if share, ok := a.Store.Share(n); ok {
			share.ShareName = n // a share that was copied from another key must fail
			err := a.VerifyMAC(share, share.MAC, n.Key())
			return err == nil, err
		}
	}
	return false, nil
}

// FindDelegation reports whether a vault is delegated (managed by its own team), and returns the
// delegation's settings. The gate retries the call if the delegation changes before the command is
// applied.
func (a *Attempt) FindDelegation(vault string) (fsm.Delegation, bool, error) {
	a.DependOn(fsm.ObjDelegation(vault))
	d, ok := a.Store.Delegation(vault)
	if d.Vault = vault; !ok {
		return d, false, nil
	}
	return d, true, a.VerifyMAC(d, d.MAC, fsm.ObjDelegation(vault))
}

// Vaults is a set of vault names, sorted as if each name ended in "/". That matches the order of
// VAULT/NAME keys. Vaults{""} means all vaults, as "" does in the list methods of fsm.Store.
type Vaults []string

// Has reports whether the set contains a vault. Has("") reports whether it contains all vaults.
func (v Vaults) Has(vault string) bool { return slices.Contains(v, "") || slices.Contains(v, vault) }

// With returns a copy of the set that also contains the given vault.
func (v Vaults) With(vault string) Vaults {
	if v.Has(vault) {
		return v
	}
	i, _ := slices.BinarySearchFunc(v, vault, func(a, b string) int { return strings.Compare(a+"/", b+"/") })
	return slices.Insert(slices.Clone(v), i, vault)
}

// Vaults returns the vaults that a list call should cover. If `vault` is set, that is the only one.
// If it is "", the result is every vault in which the caller may perform the action. The call must
// have been authorized for OnVault(action, vault).
func (res *Result) Vaults(action policy.Action, vault string) (Vaults, error) {
	if vault != "" {
		return Vaults{vault}, nil
	}
	a := &Attempt{View: res.View, Caller: res.Caller, Now: res.Now, gate: res.gate, origin: res.origin}
	return a.Vaults(action)
}

// Vaults returns the vaults in which the caller's roles allow an action. A concurrent change to
// those roles does not make the gate retry the call. If it did, any team could block the call by
// granting the caller a role and then changing its vault's roles in a loop.
func (a *Attempt) Vaults(action policy.Action) (vaults Vaults, _ error) {
	a = a.Query()
	if all, err := a.Allows(OnSystem(action)); err != nil {
		return nil, err
	} else if all {
		return Vaults{""}, nil
	}
	for _, vault := range a.vaultsWithRoles(a.Caller) {
		if allowed, err := a.Allows(OnVault(action, vault)); err != nil {
			return nil, err
		} else if allowed {
			vaults = vaults.With(vault)
		}
	}
	return vaults, nil
}

// InVaults calls `list` for each vault and concatenates the results. The `list` argument is a
// method like fsm.Store.WorkloadsAfter, whose cursors have the form VAULT/NAME.
func InVaults[T any](vaults Vaults, after string, list func(vault, after string) iter.Seq2[string, T]) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		for _, vault := range vaults {
			for cursor, item := range list(vault, after) {
				if !yield(cursor, item) {
					return
				}
			}
		}
	}
}

// scopeHint returns an explanation for a denied caller whose roles apply only in other vaults, or
// only with another login method.
func (a *Attempt) scopeHint(t *Subject) string {
	withheld := func(b fsm.RoleBinding) bool {
		return (t.Resource.IsAnyVault() || b.Vault == t.Resource.Vault()) && a.IsWithheld(a.Caller, b)
	}
	if t.Action.HasVaultScope() && slices.ContainsFunc(a.Store.AllVaultRoles(a.Caller.Name), withheld) {
		return "; a login by device code lacks your SecurityEngineer role: use the web UI, a password or a certificate"
	}
	if t.Resource.Kind() == "secret" {
		paths, _ := a.Query().RolePaths(t.Resource.Vault())
		if len(paths) > 0 && !slices.ContainsFunc(paths, t.Resource.IsUnder) {
			return "; your Writer role covers only " + strings.Join(paths[:min(len(paths), 5)], ", ")
		}
	}
	own := a.vaultsWithRoles(a.Caller)
	if len(own) == 0 || t.Action.HasVaultScope() && (t.Resource.IsAnyVault() || slices.Contains(own, t.Resource.Vault())) {
		return ""
	}
	roles := "your roles in " + strings.Join(own[:min(len(own), 5)], ", ")
	if !t.Action.HasVaultScope() {
		return "; the role must be cluster-wide: " + roles + " do not count here"
	}
	if (t.Action == policy.RoleGrant || t.Action == policy.RoleRevoke) && t.Resource.Vault() == "" {
		return "; " + roles + " do not count here: for a role in one vault, add --vault"
	}
	return "; " + roles + " do not count here"
}
