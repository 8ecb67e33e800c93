package fsm

import "iter"

// The methods in this file page through lists of any length. Each reads little more than its caller
// consumes.

// UsersAfter yields the users whose names sort after the given one, in order; "" yields all.
func (s *Store) UsersAfter(after string) iter.Seq2[string, User] {
	return listAfter[User](s, ObjUser(""), after)
}

// WorkloadsAfter is like UsersAfter, for workloads.
func (s *Store) WorkloadsAfter(after string) iter.Seq2[string, Workload] {
	return listAfter[Workload](s, ObjWorkload(""), after)
}

// VaultsAfter is like UsersAfter, for vaults.
func (s *Store) VaultsAfter(after string) iter.Seq2[string, Vault] {
	return listAfter[Vault](s, ObjVault(""), after)
}

// PoliciesAfter is like UsersAfter, for policies.
func (s *Store) PoliciesAfter(after string) iter.Seq2[string, Policy] {
	return listAfter[Policy](s, ObjPolicy(""), after)
}

// IssuersAfter is like UsersAfter, for issuers.
func (s *Store) IssuersAfter(after string) iter.Seq2[string, Issuer] {
	return listAfter[Issuer](s, ObjIssuer(""), after)
}

// ClaimBindingsAfter is like UsersAfter, for claim bindings.
func (s *Store) ClaimBindingsAfter(after string) iter.Seq2[string, ClaimBinding] {
	return listAfter[ClaimBinding](s, ObjClaimBinding(""), after)
}

// LeaseRolesAfter is like UsersAfter, for the lease roles of one vault.
func (s *Store) LeaseRolesAfter(vault, after string) iter.Seq2[string, LeaseRole] {
	return listAfter[LeaseRole](s, ObjLeaseRole(vault, ""), after)
}

// RotationsAfter is like UsersAfter, for the rotations of one vault, by path. With vault == "" it
// yields all rotations, by VAULT/PATH.
func (s *Store) RotationsAfter(vault, after string) iter.Seq2[string, Rotation] {
	if vault == "" {
		return listAfter[Rotation](s, "rotation/", after)
	}
	return listAfter[Rotation](s, ObjRotation(vault, ""), after)
}

// listAfter keeps no iterator of the database open while it yields, so its caller may read other
// objects.
func listAfter[T any](s *Store, prefix, after string) iter.Seq2[string, T] {
	const batch = 32
	return func(yield func(string, T) bool) {
		for last := prefix + after; ; {
			var names []string
			var objects []*T
			for name, o := range s.scan(prefix, last+"\x00") {
				names, objects = append(names, name), append(objects, o.(*T))
				if len(names) == batch {
					break
				}
			}
			for i, name := range names {
				if !yield(name[len(prefix):], *objects[i]) {
					return
				}
			}
			if len(names) < batch {
				return
			}
			last = names[batch-1]
		}
	}
}
