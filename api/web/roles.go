package web

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// viewer is the logged-in user. The UI uses the user's roles only to decide what to show. The
// services enforce permissions.
type viewer struct{ me *hizov1.WhoAmIResponse }

// hasRole reports whether the user has one of the roles cluster-wide.
func (v viewer) hasRole(roles ...string) bool {
	return slices.ContainsFunc(v.me.GetRoles(), func(role string) bool { return slices.Contains(roles, role) })
}

// hasRoleIn reports whether the user has one of the roles in a whole vault, or cluster-wide.
func (v viewer) hasRoleIn(vault string, roles ...string) bool {
	return v.hasRole(roles...) || slices.ContainsFunc(v.me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return b.Vault == vault && b.Path == "" && slices.Contains(roles, b.Role)
	})
}

// hasRoleAnywhere reports whether the user has one of the roles in any vault, or cluster-wide.
func (v viewer) hasRoleAnywhere(roles ...string) bool {
	return v.hasRole(roles...) || slices.ContainsFunc(v.me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return slices.Contains(roles, b.Role)
	})
}

// isWriterOf reports whether the user has the role Writer for a secret.
func (v viewer) isWriterOf(secret name.Resource) bool {
	return slices.ContainsFunc(v.me.GetVaultRoles(), func(b *hizov1.RoleBinding) bool {
		return b.Role == policy.Writer && b.Vault == secret.Vault &&
			(b.Path == "" || policy.Secret(secret.Vault, secret.Path).IsUnder(b.Path))
	})
}

// Sees reports whether the user can see the metadata in the vault that contains `object`, which has
// the form VAULT/NAME. If object is "", Sees reports whether the user can see the metadata of all
// vaults.
func (v viewer) Sees(object string) bool {
	return v.hasRoleIn(name.VaultOf(object), policy.SecurityEngineer, policy.Auditor)
}
