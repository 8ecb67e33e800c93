package grant

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// OnSecretList returns the authorization subject for listing the secrets whose paths start with
// `prefix`.
//
// A caller who may not list the whole prefix can still have roles that are limited to paths within
// it. In that case `only` holds those paths, and the list must be limited to the secrets at or
// below them.
func OnSecretList(a *gate.Attempt, vault, prefix string) (t gate.Subject, only []string, err error) {
	t = gate.Subject{Action: policy.List, Resource: policy.Folder(vault, prefix), Name: vault}
	paths, err := a.RolePaths(vault)
	paths = slices.DeleteFunc(paths, func(path string) bool { return !strings.HasPrefix(path, prefix) })
	if err != nil || len(paths) == 0 {
		return t, nil, err
	}
	if all, err := a.Allows(t); all || err != nil {
		return t, nil, err
	}
	// Authorizing the first path is enough. Policies see only the vault, so all paths would get the
	// same decision.
	t.Resource = policy.Folder(vault, paths[0]+"/")
	return t, paths, nil
}

// PipelinesAffected returns the pipelines, as VAULT/NAME, that use a secret which the Writer role
// binding b can change. A pipeline may use the secret directly, or as the credential of an
// upstream. If the secret is shared with a vault that is not in `visible`, the single entry VAULT/*
// replaces that vault's pipelines.
func PipelinesAffected(store *fsm.Store, b *fsm.RoleBinding, visible gate.Vaults) (list []string) {
	covers := func(r policy.Resource) bool {
		if r.Kind() == "upstream" {
			if u, _ := store.Upstream(r.Vault(), r.Name()); u.Secret != "" {
				r = policy.Secret(u.Vault, u.Secret)
			}
		}
		return r.Kind() == "secret" && r.Vault() == b.Vault && (b.Path == "" || r.IsUnder(b.Path))
	}
	vaults := gate.Vaults{b.Vault}
	for _, s := range store.SharesGiven(b.Vault) {
		switch {
		case s.Kind != fsm.ShareVault && !covers(ResourceOf(SharedResource(s.ShareName))):
		case visible.Has(s.With):
			vaults = vaults.With(s.With)
		default:
			list = append(list, s.With+"/*")
		}
	}
	for n, p := range gate.InVaults(vaults, "", store.PipelinesAfter) {
		if slices.ContainsFunc(References(&p), func(ref string) bool { return covers(ResourceOf(ref)) }) {
			list = append(list, n)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}
