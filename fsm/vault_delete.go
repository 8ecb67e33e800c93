package fsm

import (
	"iter"
	"strings"
)

// VaultDelete deletes an empty vault (see Store.VaultContents) with its keys, delegation, role
// bindings, disabled workloads, and the shares that it gives and receives.
//
// The name can never be used again. It is in audit records, policies, references in repositories,
// and the subjects of ID tokens that other systems trust, so another vault would inherit all these.
//
// Revoked credentials, leases and consumers of the vault's workloads stay until they expire. The
// workloads' revocation counts stay forever, because they are what marks a credential as revoked.
type VaultDelete struct{ Vault string }

func objDeletedVault(name string) string { return "deletedvault/" + name }

// IsVaultDeleted reports whether the name belonged to a vault that was deleted.
func (s *Store) IsVaultDeleted(name string) bool {
	_, ok := read[marker](s, objDeletedVault(name))
	return ok
}

// VaultContent describes the objects of one kind that keep a vault from being deleted.
type VaultContent struct {
	Kind  string // one of ContentKinds
	First string // the first object, as VAULT/NAME
	Count int
}

// ContentKinds lists the kinds of objects that keep a vault from being deleted, in an order in which
// they can be removed. Workloads count only while they are enabled. Leases need no entry, because
// the admin secret of their role cannot be removed before the last lease is.
var ContentKinds = []string{"claimbinding", "pipeline", "workload", "upstream", "leaserole", "rotation", "secret"}

// VaultContents returns what keeps a vault from being deleted, or nil if the vault is empty.
func (s *Store) VaultContents(vault string) []VaultContent {
	names := func(prefix, from string) iter.Seq[string] {
		return func(yield func(string) bool) {
			for key := range s.keys(prefix, from) {
				if !yield(string(key)) {
					return
				}
			}
		}
	}
	return vaultContents(vault, names, func(principal string) Code {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return enabled(s, principal)
	})
}

func vaultContents(
	vault string, names func(prefix, from string) iter.Seq[string], enabled func(principal string) Code,
) (list []VaultContent) {
	for _, kind := range ContentKinds {
		c := VaultContent{Kind: kind}
		for name := range names(kind+"/"+vault+"/", "") {
			if kind == "workload" && enabled(name) != CodeOK {
				continue
			}
			if c.Count++; c.Count == 1 {
				c.First = name[len(kind)+1:]
			}
		}
		if c.Count > 0 {
			list = append(list, c)
		}
	}
	return list
}

func (b *VaultDelete) apply(t *tx) outcome {
	vault := b.Vault
	switch {
	case !isSegment(vault):
		return reject(CodeInvalid)
	case t.lookup(ObjVault(vault)) == nil:
		return reject(CodeNotFound)
	case len(vaultContents(vault, t.names, t.enabled)) > 0:
		return superseded(ObjVault(vault)) // the proposer saw an empty vault; its next attempt names the contents
	}
	t.deleteForeignGrants(vault)
	purpose, workloads := vaultPurpose(vault), ObjWorkload(vault+"/")
	for _, prefix := range []string{
		workloads, objOrigin(workloads), objMetadata(vault, ""), prefixKeyGen + purpose + "\x00",
		ObjRoles(workloads), prefixVaultRoles + vault + "/", prefixShare + vault + "/",
	} {
		for name := range t.names(prefix, "") {
			t.del(name)
		}
	}
	for _, name := range []string{
		ObjVault(vault), ObjKey(purpose), ObjKeyRotation(purpose), ObjDelegation(vault), ObjVaultGrants(vault),
		ObjSecretUses(vault), objMaxAge(vault), objActivity(vault),
	} {
		t.del(name)
	}
	t.put(objDeletedVault(vault), &marker{})
	return done()
}

// deleteForeignGrants deletes what other vaults have granted to a vault: the role bindings of its
// workloads, and the shares that it receives.
func (t *tx) deleteForeignGrants(vault string) {
	for name := range t.names(prefixRoleVault+ObjWorkload(vault+"/"), "") {
		principal, in, _ := strings.Cut(name[len(prefixRoleVault):], "\x00")
		t.del(prefixVaultRoles + in + "/" + principal)
		t.touchMark(ObjVaultGrants(in))
	}
	for name := range t.names(prefixSharedWith+vault+"/", "") {
		s := shareOfIndex(name[len(prefixSharedWith):])
		t.del(s.Key())
		t.touchMark(ObjVaultGrants(s.Vault))
	}
}
