package fsm

import (
	"cmp"
	"slices"
	"strings"
)

// RoleBinding grants a role to a principal, cluster-wide or in one vault. It can also be applied as
// a command, which stores the binding.
type RoleBinding struct {
	Role, Principal string
	Vault           string // empty for a cluster-wide role
	Path            string // if set, the role applies only to this secret and those below it
	By              string
	Created         int64
	MAC             []byte
	Changed         uint64
}

// roleSet holds role bindings of one principal, sorted by role and path. A principal has one
// roleSet for its cluster-wide bindings, and one for each vault in which it has bindings.
type roleSet struct {
	Bindings []RoleBinding
	Changed  uint64
}

func (o *roleSet) changed() uint64 { return o.Changed }

// RoleRevoke removes a role from a principal. It fails with CodeLastSecurityEngineer if it would
// remove that role from the last enabled SecurityEngineer. If Path is empty, the command also
// removes the principal's bindings of the role that are restricted to a path.
type RoleRevoke struct{ Role, Principal, Vault, Path string }

// MaxVaultRoles is the maximum number of role bindings of one principal in one vault.
const MaxVaultRoles = 32

// ObjRoles returns the database key of a principal's cluster-wide role bindings, "roles/PRINCIPAL".
// To detect changes to the roles in a vault, use ObjVaultGrants instead.
func ObjRoles(principal string) string { return "roles/" + principal }

const (
	prefixVaultRoles = "vaultroles/"
	prefixHolder     = "holder/"    // index of principals by cluster-wide role
	prefixRoleVault  = "rolevault/" // index of the vaults in which a principal has a role
)

func objHolder(role, principal string) string { return prefixHolder + role + "/" + principal }

// setKey returns the database key of the roleSet that holds the binding.
func (b *RoleBinding) setKey() string {
	if b.Vault == "" {
		return ObjRoles(b.Principal)
	}
	return prefixVaultRoles + b.Vault + "/" + b.Principal
}

// indexKeys implements hasIndexEntries. The bindings of one principal in one vault share an entry.
func (o *roleSet) indexKeys() (keys []string) {
	for _, b := range o.Bindings {
		if b.Vault != "" {
			return []string{prefixRoleVault + b.Principal + "\x00" + b.Vault}
		}
		keys = append(keys, objHolder(b.Role, b.Principal))
	}
	return keys
}

// MACDomain implements MACed.
func (RoleBinding) MACDomain() string { return "hizo/mac/role/1" }

// MACBody implements MACed. It covers the whole grant.
func (r RoleBinding) MACBody() []byte {
	return tuple(nil).text(r.Role).text(r.Principal).text(r.Vault).text(r.Path).text(r.By)
}

// Roles returns the cluster-wide role bindings of a principal such as "user/alice", sorted by role.
func (s *Store) Roles(principal string) []RoleBinding {
	set, _ := read[roleSet](s, ObjRoles(principal))
	return set.Bindings
}

// VaultRoles returns the role bindings of a user, workload or group in one vault.
func (s *Store) VaultRoles(vault, principal string) []RoleBinding {
	set, _ := read[roleSet](s, prefixVaultRoles+vault+"/"+principal)
	return set.Bindings
}

// VaultsWithRoles returns the sorted names of the vaults in which a principal has a role.
func (s *Store) VaultsWithRoles(principal string) []string {
	return s.suffixes(prefixRoleVault + principal + "\x00")
}

// AllVaultRoles returns the role bindings of a principal in all vaults, sorted by vault.
func (s *Store) AllVaultRoles(principal string) (out []RoleBinding) {
	for _, vault := range s.VaultsWithRoles(principal) {
		out = append(out, s.VaultRoles(vault, principal)...)
	}
	return out
}

// VaultBindings returns the role bindings in a vault, or in all vaults if vault is "".
func (s *Store) VaultBindings(vault string) (out []RoleBinding) {
	for _, set := range listInVault[roleSet](s, prefixVaultRoles, vault, "") {
		out = append(out, set.Bindings...)
	}
	return out
}

// SecurityEngineers returns the number of enabled users that have the SecurityEngineer role
// cluster-wide. The cluster ensures that at least one remains.
func (s *Store) SecurityEngineers() (n int) {
	prefix := objHolder(RoleSecurityEngineer, "")
	for key := range s.keys(prefix, "") {
		s.mu.RLock()
		if enabled(s, string(key[len(prefix):])) == CodeOK {
			n++
		}
		s.mu.RUnlock()
	}
	return n
}

// Bindings returns all cluster-wide role bindings, sorted by principal and role.
func (s *Store) Bindings() []RoleBinding {
	var out []RoleBinding
	for _, set := range list[roleSet](s, ObjRoles("")) {
		out = append(out, set.Bindings...)
	}
	return out
}

func (b *RoleBinding) apply(t *tx) outcome {
	group := isGroup(b.Principal)
	switch {
	case !isSegment(b.Role), !group && !isIdentity(b.Principal), b.Vault == "" && (group || b.Path != ""),
		b.Path != "" && !isPath(b.Path), group && b.Role == RoleSecurityEngineer:
		return reject(CodeInvalid)
	case !group && t.lookup(b.Principal) == nil, b.Vault != "" && t.lookup(ObjVault(b.Vault)) == nil:
		return reject(CodeNotFound)
	case b.Vault != "" && b.Role == RoleSecurityEngineer && t.lookup(ObjDelegation(b.Vault)) == nil:
		return reject(CodeDenied)
	case !t.addRoleBinding(*b):
		return reject(CodeExists)
	case len(find[roleSet](t, b.setKey()).Bindings) > MaxVaultRoles:
		return reject(CodeLimit)
	}
	return done()
}

// addRoleBinding adds a role binding. It returns false if the principal has the role already.
func (t *tx) addRoleBinding(b RoleBinding) bool {
	b.Created, b.Changed = t.time, t.index
	next := roleSet{Bindings: slices.Clone(valueOf[roleSet](t, b.setKey()).Bindings), Changed: t.index}
	at, found := slices.BinarySearchFunc(next.Bindings, b, byRole)
	if found {
		return false
	}
	next.Bindings = slices.Insert(next.Bindings, at, b)
	t.put(b.setKey(), &next)
	if b.Vault != "" {
		t.touchMark(ObjVaultGrants(b.Vault))
	}
	return true
}

func byRole(a, b RoleBinding) int {
	return cmp.Or(strings.Compare(a.Role, b.Role), strings.Compare(a.Path, b.Path))
}

func (r *RoleRevoke) apply(t *tx) outcome {
	b := RoleBinding{Role: r.Role, Principal: r.Principal, Vault: r.Vault, Path: r.Path}
	have := find[roleSet](t, b.setKey())
	if have == nil || b.Vault != "" && !isSegment(b.Vault) {
		return reject(CodeNotFound)
	}
	left := slices.DeleteFunc(slices.Clone(have.Bindings), func(held RoleBinding) bool {
		return held.Role == b.Role && (b.Path == "" || held.Path == b.Path)
	})
	if len(left) == len(have.Bindings) {
		return reject(CodeNotFound)
	}
	if b.Vault != "" {
		t.touchMark(ObjVaultGrants(b.Vault))
	} else if b.Role == RoleSecurityEngineer && t.isLastSecurityEngineer(b.Principal) {
		return reject(CodeLastSecurityEngineer)
	}
	if len(left) == 0 {
		t.del(b.setKey())
		return done()
	}
	t.put(b.setKey(), &roleSet{Bindings: left, Changed: t.index})
	return done()
}

// isLastSecurityEngineer reports whether the named principal is the only enabled SecurityEngineer.
func (t *tx) isLastSecurityEngineer(name string) bool {
	if t.lookup(objHolder(RoleSecurityEngineer, name)) == nil || t.enabled(name) != CodeOK {
		return false
	}
	prefix := objHolder(RoleSecurityEngineer, "")
	for key := range t.scan(prefix) {
		if holder := key[len(prefix):]; holder != name && t.enabled(holder) == CodeOK {
			return false
		}
	}
	return true
}

// checkRoles checks the role bindings, and that at least one SecurityEngineer remains.
func (v *verifier) checkRoles() {
	engineers, able := 0, 0
	for name, o := range v.objects {
		set, ok := o.(*roleSet)
		if !ok {
			continue
		}
		if len(set.Bindings) == 0 {
			v.reportf("%q is empty", name)
		}
		for i, b := range set.Bindings {
			if b.setKey() != name || i > 0 && byRole(set.Bindings[i-1], b) >= 0 ||
				v.objects[b.Principal] == nil && !isGroup(b.Principal) {
				v.reportf("role binding %q of %q is out of place", b.Role, b.Principal)
			}
			if b.Role == RoleSecurityEngineer && b.Vault == "" {
				if engineers++; enabled(v, b.Principal) == CodeOK {
					able++
				}
			}
		}
	}
	if engineers > 0 && able == 0 {
		v.reportf("no enabled SecurityEngineer is left")
	}
}
