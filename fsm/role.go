package fsm

import (
	"slices"
	"strings"
)

// RoleBinding grants a role to a principal. It can also be applied as a command, which stores the
// binding.
type RoleBinding struct {
	Role, Principal, By string
	Created             int64
	MAC                 []byte
	Changed             uint64
}

// roleSet holds all role bindings of one principal, sorted by role.
type roleSet struct {
	Bindings []RoleBinding
	Changed  uint64
}

func (o *roleSet) changed() uint64 { return o.Changed }

// RoleRevoke removes a role from a principal. It fails with CodeLastSecurityEngineer for the last
// enabled SecurityEngineer.
type RoleRevoke struct{ Role, Principal string }

// ObjRoles returns the database key of a principal's role bindings, "roles/PRINCIPAL". The object
// changes whenever one of those bindings changes.
func ObjRoles(principal string) string { return "roles/" + principal }

const prefixHolder = "holder/" // index of principals by role

func objHolder(role, principal string) string { return prefixHolder + role + "/" + principal }

// MACDomain implements MACed.
func (RoleBinding) MACDomain() string { return "hizo/mac/role/1" }

// MACBody implements MACed. It covers the whole grant.
func (r RoleBinding) MACBody() []byte {
	return tuple(nil).text(r.Role).text(r.Principal).text(r.By)
}

// Roles returns the role bindings of a principal such as "user/alice", sorted by role.
func (s *Store) Roles(principal string) []RoleBinding {
	set, _ := read[roleSet](s, ObjRoles(principal))
	return set.Bindings
}

// SecurityEngineers counts the enabled principals that have the SecurityEngineer role. The cluster
// ensures that at least one remains.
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

// Bindings returns all role bindings, sorted by principal and role.
func (s *Store) Bindings() []RoleBinding {
	var out []RoleBinding
	for _, set := range list[roleSet](s, ObjRoles("")) {
		out = append(out, set.Bindings...)
	}
	return out
}

func (b *RoleBinding) apply(t *tx) outcome {
	if !isSegment(b.Role) || !isIdentity(b.Principal) {
		return reject(CodeInvalid)
	}
	if t.lookup(b.Principal) == nil {
		return reject(CodeNotFound)
	}
	if !t.addRoleBinding(*b) {
		return reject(CodeExists)
	}
	return done()
}

// addRoleBinding adds a role binding. It returns false if the principal has the role already.
func (t *tx) addRoleBinding(b RoleBinding) bool {
	b.Created, b.Changed = t.time, t.index
	next := roleSet{Changed: t.index}
	if have := find[roleSet](t, ObjRoles(b.Principal)); have != nil {
		next.Bindings = slices.Clone(have.Bindings)
	}
	at, found := slices.BinarySearchFunc(next.Bindings, b.Role, byRole)
	if found {
		return false
	}
	next.Bindings = slices.Insert(next.Bindings, at, b)
	t.put(ObjRoles(b.Principal), &next)
	t.put(objHolder(b.Role, b.Principal), &marker{})
	return true
}

func byRole(b RoleBinding, role string) int { return strings.Compare(b.Role, role) }

func (b *RoleRevoke) apply(t *tx) outcome {
	have := find[roleSet](t, ObjRoles(b.Principal))
	if have == nil {
		return reject(CodeNotFound)
	}
	at, found := slices.BinarySearchFunc(have.Bindings, b.Role, byRole)
	if !found {
		return reject(CodeNotFound)
	}
	if b.Role == RoleSecurityEngineer && t.isLastSecurityEngineer(b.Principal) {
		return reject(CodeLastSecurityEngineer)
	}
	t.del(objHolder(b.Role, b.Principal))
	if len(have.Bindings) == 1 {
		t.del(ObjRoles(b.Principal))
		return done()
	}
	t.put(ObjRoles(b.Principal), &roleSet{
		Bindings: slices.Delete(slices.Clone(have.Bindings), at, at+1), Changed: t.index,
	})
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
