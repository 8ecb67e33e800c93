package fsm

import "strings"

// checkLeases checks that roles, terms, leases and their indexes agree.
func (v *verifier) checkLeases() {
	expected := map[string]bool{}
	counts := map[string]uint32{}
	for name, o := range v.objects {
		l, ok := o.(*Lease)
		if !ok {
			continue
		}
		if name != ObjLease(l.ID) || l.Created == 0 || l.State == LeaseActive && !l.Confirmed ||
			l.State == LeaseCreating && l.Confirmed || l.Drops > 0 && l.Confirmed {
			v.reportf("lease %q: %+v", name, *l)
		}
		terms := objLeaseTerms(l.Revision)
		counts[terms]++
		if find[leaseTerms](v, terms) == nil {
			v.reportf("the terms of lease %q are missing", name)
		}
		switch l.State {
		case LeaseCreating, LeaseActive:
			expected[objLeaseDue(l.due(), l.ID)] = true
		case LeaseRevoking:
			expected[objLeaseQueue(l.Server, l.NextTry, l.ID)] = true
		case LeaseIrrevocable:
			expected[objLeaseIrrevocable(l.ID)] = true
		default:
			v.reportf("lease %q has state %d", name, l.State)
		}
		for _, scope := range l.scopes() {
			expected[objLeaseOf(scope, l.Created, l.ID)] = true
		}
	}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *leaseTerms:
			role := find[LeaseRole](v, ObjLeaseRole(o.Role.Vault, o.Role.Name))
			if o.Leases != counts[name] || o.Leases == 0 && (role == nil || role.Revision != o.Role.Revision) {
				v.reportf("%q counts %d leases, and there are %d", name, o.Leases, counts[name])
			}
		case *LeaseRole:
			if find[leaseTerms](v, objLeaseTerms(o.Revision)) == nil || name != ObjLeaseRole(o.Vault, o.Name) {
				v.reportf("lease role %q is out of place", name)
			}
		case *leaseMark:
			if name != o.name() || o.Index > v.s.Position().Index {
				v.reportf("mark %q is out of place", name)
			}
		case *marker:
			if strings.HasPrefix(name, "lease") && !expected[name] {
				v.reportf("the index key %q leads to no lease", name)
			}
		}
	}
	for name := range expected {
		if v.objects[name] == nil {
			v.reportf("the index key %q is missing", name)
		}
	}
	if floor := v.s.sweeps.lease; floor != "" {
		for name := range v.objects {
			if strings.HasPrefix(name, prefixLeaseDue) && name < floor {
				v.reportf("%q comes before the place where sweeps begin", name)
			}
		}
	}
}
