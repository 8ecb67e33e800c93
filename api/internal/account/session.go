package account

import (
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// RenewToken returns the command that sets the expiry of the caller's token, in Unix milliseconds.
func RenewToken(a *gate.Attempt, expires int64) (fsm.Body, error) {
	token, ok := a.Store.Token(a.Caller.TokenHash[:])
	if !ok {
		return nil, gate.ErrSuperseded
	}
	token.Expires = expires
	mac, err := a.MAC(token)
	if err != nil {
		return nil, err
	}
	return &fsm.TokenRenew{Hash: a.Caller.TokenHash[:], Expires: expires, MAC: mac}, nil
}

// CallerToProto describes the caller and its token for a response.
func CallerToProto(res *gate.Result) *hizov1.WhoAmIResponse {
	c := res.Caller
	token, _ := res.Store.Token(c.TokenHash[:])
	var vaultRoles []fsm.RoleBinding
	for grantee := range c.Grantees() {
		vaultRoles = append(vaultRoles, res.Store.AllVaultRoles(grantee)...)
	}
	vaultRoles = slices.DeleteFunc(vaultRoles, func(b fsm.RoleBinding) bool { return res.IsWithheld(c, b) })
	return &hizov1.WhoAmIResponse{
		VaultRoles: RolesToProto(limitRoles(vaultRoles)), Groups: c.Groups,
		Principal: c.Name, Roles: c.Roles, Method: c.Method, ExpiresUnix: c.Expires / 1000,
		MaxExpiresUnix: c.MaxExpires / 1000,
		ClusterId:      fmt.Sprintf("%x", res.Cluster.ID), Issuer: c.Issuer, Binding: c.Binding, Claims: c.Claims,
		IssuedUnix: token.Issued / 1000,
	}
}

// limitRoles removes duplicate role bindings, and keeps at most fsm.MaxVaultRoles path-restricted
// bindings per vault. Without this limit, one team could make a user's session too large by
// granting many roles to the user's groups.
func limitRoles(bindings []fsm.RoleBinding) []fsm.RoleBinding {
	seen, paths := map[[3]string]bool{}, map[string]int{}
	return slices.DeleteFunc(bindings, func(b fsm.RoleBinding) bool {
		key := [3]string{b.Vault, b.Role, b.Path}
		if seen[key] {
			return true
		}
		if seen[key] = true; b.Path != "" {
			paths[b.Vault]++
		}
		return b.Path != "" && paths[b.Vault] > fsm.MaxVaultRoles
	})
}

// RolesToProto converts role bindings to their API form.
func RolesToProto(bindings []fsm.RoleBinding) (out []*hizov1.RoleBinding) {
	for _, b := range bindings {
		out = append(out, &hizov1.RoleBinding{
			Role: b.Role, Principal: b.Principal, Vault: b.Vault, Path: b.Path, By: b.By, CreatedUnix: b.Created / 1000,
		})
	}
	return out
}
