package grant

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// OnSecretList returns the subject for listing the secrets whose paths have a prefix. If only roles
// that are limited to a path allow a part of that list, it also returns their paths. The list must
// then be limited to the secrets at or below these paths.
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
	// Policies see only the vault, so the decision for one path holds for the others.
	t.Resource = policy.Folder(vault, paths[0]+"/")
	return t, paths, nil
}

// PipelinesAffected returns the pipelines, as VAULT/NAME, that use a secret which a Writer's role
// binding covers: directly, or as the credential of an upstream. If such a secret is shared with a
// vault that is not in `visible`, the entry VAULT/* stands for that vault's pipelines.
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
