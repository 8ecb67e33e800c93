package fsm

import "iter"

// The methods of this file read lists of any length. Each yields the objects whose names sort behind after, with these names.
// With after == "" it yields all. Each reads little more than its caller takes.

// UsersAfter yields users by name.
func (s *Store) UsersAfter(after string) iter.Seq2[string, User] {
	return listAfter[User](s, ObjUser(""), after)
}

// WorkloadsAfter yields workloads by name.
func (s *Store) WorkloadsAfter(after string) iter.Seq2[string, Workload] {
	return listAfter[Workload](s, ObjWorkload(""), after)
}

// VaultsAfter yields vaults by name.
func (s *Store) VaultsAfter(after string) iter.Seq2[string, Vault] {
	return listAfter[Vault](s, ObjVault(""), after)
}

// PoliciesAfter yields policies by name.
func (s *Store) PoliciesAfter(after string) iter.Seq2[string, Policy] {
	return listAfter[Policy](s, ObjPolicy(""), after)
}

// IssuersAfter yields issuers by name.
func (s *Store) IssuersAfter(after string) iter.Seq2[string, Issuer] {
	return listAfter[Issuer](s, ObjIssuer(""), after)
}

// ClaimBindingsAfter yields bindings of claims by name.
func (s *Store) ClaimBindingsAfter(after string) iter.Seq2[string, ClaimBinding] {
	return listAfter[ClaimBinding](s, ObjClaimBinding(""), after)
}

// LeaseRolesAfter yields the lease roles of a vault by name.
func (s *Store) LeaseRolesAfter(vault, after string) iter.Seq2[string, LeaseRole] {
	return listAfter[LeaseRole](s, ObjLeaseRole(vault, ""), after)
}

// RotationsAfter yields the rotations of a vault by path, or with vault == "" all rotations by VAULT/PATH.
func (s *Store) RotationsAfter(vault, after string) iter.Seq2[string, Rotation] {
	if vault == "" {
		return listAfter[Rotation](s, "rotation/", after)
	}
	return listAfter[Rotation](s, ObjRotation(vault, ""), after)
}

// listAfter keeps no iterator of the database open while it yields, so its caller may read other objects.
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
