package frame

import (
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Viewer is the logged-in user, and the screen that the user is looking at. The data of a template
// embeds it to use its methods. The UI uses the user's roles only to decide what to show. The
// services enforce permissions.
type Viewer struct {
	Me    *hizov1.WhoAmIResponse // nil without a login
	path  string
	query url.Values // without the parameters of a dialog
}

// locate sets the viewer's screen. A URL that is not a screen's counts as the start page.
func (r *Request) locate(u *url.URL) {
	r.path, r.query = "/", url.Values{}
	if r.h.screens[u.Path].Load != nil {
		r.path, r.query = u.Path, u.Query()
		maps.DeleteFunc(r.query, func(key string, _ []string) bool {
			return key == dialogParameter || strings.HasPrefix(key, dialogPrefix)
		})
	}
}

// CurrentVault returns the vault that is selected in the vault switcher, or "" for all vaults.
func (v Viewer) CurrentVault() string { return v.query.Get("vault") }

// With returns the URL of the current screen, without a dialog. The arguments are alternating names
// and values of query parameters to replace. An empty value removes the parameter.
func (v Viewer) With(pairs ...string) string {
	query := url.Values{}
	maps.Copy(query, v.query)
	for pair := range slices.Chunk(pairs, 2) {
		if query.Del(pair[0]); pair[1] != "" {
			query.Set(pair[0], pair[1])
		}
	}
	return v.path + queryOf(query)
}

// Dialog returns the URL that opens a dialog over the current screen. The remaining arguments are
// alternating names and values of the dialog's parameters.
func (v Viewer) Dialog(name string, pairs ...string) string {
	all := []string{dialogParameter, name}
	for pair := range slices.Chunk(pairs, 2) {
		all = append(all, dialogPrefix+pair[0], pair[1])
	}
	return v.With(all...)
}

// HasRole reports whether the user has one of the roles cluster-wide.
func (v Viewer) HasRole(roles ...string) bool {
	return slices.ContainsFunc(v.Me.GetRoles(), func(role string) bool { return slices.Contains(roles, role) })
}

// HasRoleIn reports whether the user has one of the roles in a whole vault, or cluster-wide.
func (v Viewer) HasRoleIn(vault string, roles ...string) bool {
	return v.HasRole(roles...) || slices.ContainsFunc(v.Me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return b.Vault == vault && b.Path == "" && slices.Contains(roles, b.Role)
	})
}

// HasRoleAnywhere reports whether the user has one of the roles in any vault, or cluster-wide.
func (v Viewer) HasRoleAnywhere(roles ...string) bool {
	return v.HasRole(roles...) || slices.ContainsFunc(v.Me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return slices.Contains(roles, b.Role)
	})
}

// HasRoleHere reports whether the user has one of the roles in at least a part of the selected vault,
// or of any vault if none is selected.
func (v Viewer) HasRoleHere(roles ...string) bool {
	return v.HasRole(roles...) || slices.ContainsFunc(v.Me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return (v.CurrentVault() == "" || b.Vault == v.CurrentVault()) && slices.Contains(roles, b.Role)
	})
}

// IsWriterOf reports whether the user has the role Writer for a secret.
func (v Viewer) IsWriterOf(secret name.Resource) bool {
	return slices.ContainsFunc(v.Me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return b.Role == policy.Writer && b.Vault == secret.Vault &&
			(b.Path == "" || policy.Secret(secret.Vault, secret.Path).IsUnder(b.Path))
	})
}

// Sees reports whether the user can see the metadata in the vault that contains `object`, which has
// the form VAULT/NAME. If object is "", Sees reports whether the user can see the metadata of all
// vaults.
func (v Viewer) Sees(object string) bool {
	return v.HasRoleIn(name.VaultOf(object), policy.SecurityEngineer, policy.Auditor)
}
