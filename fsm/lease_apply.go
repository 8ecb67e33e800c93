package fsm

import (
	"slices"
	"strings"
)

func (r *LeaseRole) wellFormed() bool {
	if !isSegment(r.Vault) || !isSegment(r.Name) || r.Revision == [16]byte{} || !isSegment(r.Target) || !isPath(r.Server) ||
		!isSegment(r.AdminVault) || !isPath(r.AdminPath) || len(r.Config) > MaxLeaseOptions || r.Limit == 0 || r.Limit > MaxRoleLeases ||
		r.DefaultTTL <= 0 || r.MaxTTL < r.DefaultTTL {
		return false
	}
	return slices.IsSortedFunc(r.Config, func(a, b TargetOption) int { return strings.Compare(a.Name, b.Name) })
}

func (b *LeaseRolePut) apply(t *tx) outcome {
	role := b.Role
	if !role.wellFormed() {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjVault(role.Vault)) == nil || t.lookup(ObjVault(role.AdminVault)) == nil {
		return reject(CodeNotFound)
	}
	if t.lookup(objLeaseTerms(role.Revision)) != nil {
		return reject(CodeExists)
	}
	name := ObjLeaseRole(role.Vault, role.Name)
	role.Created, role.Changed = t.time, t.index
	if have := find[LeaseRole](t, name); have != nil {
		role.Created = have.Created
		t.dropTerms(have.Revision)
	}
	t.put(name, &role)
	t.put(objLeaseTerms(role.Revision), &leaseTerms{Role: role, Changed: t.index})
	return done()
}

// dropTerms removes terms that no lease has any more. The caller knows that no role has them.
func (t *tx) dropTerms(revision [16]byte) {
	if terms := find[leaseTerms](t, objLeaseTerms(revision)); terms != nil && terms.Leases == 0 {
		t.del(objLeaseTerms(revision))
	}
}

func (b *LeaseRoleDelete) apply(t *tx) outcome {
	name := ObjLeaseRole(b.Vault, b.Name)
	have := find[LeaseRole](t, name)
	if have == nil {
		return reject(CodeNotFound)
	}
	t.del(name)
	t.dropTerms(have.Revision)
	t.markLeases(leaseMark{Scope: leaseScope(LeasesOfRole, leaseRoleOf(b.Vault, b.Name))})
	return done()
}

func (b *LeaseCreate) apply(t *tx) outcome {
	l := b.Lease
	if l.ID == [16]byte{} || !isSegment(l.Vault) || !isSegment(l.Role) || !isPath(l.Username) || !isIdentity(l.Principal) ||
		l.Principal != t.cmd.Principal || l.Pipeline != "" && !isPath(l.Pipeline) || l.Login != "" && !isPath(l.Login) || l.MaxExpires < l.Expires {
		return reject(CodeInvalid)
	}
	if l.Expires <= t.time {
		return reject(CodeExpired)
	}
	if code := t.enabled(l.Principal); code != CodeOK {
		return reject(code)
	}
	name := ObjLeaseRole(l.Vault, l.Role)
	role := find[LeaseRole](t, name)
	terms := find[leaseTerms](t, objLeaseTerms(l.Revision))
	switch {
	case role == nil:
		return reject(CodeNotFound)
	case role.Revision != l.Revision || terms == nil:
		return superseded(name)
	case terms.Leases >= role.Limit:
		return reject(CodeLimit)
	case l.Server != role.Server:
		return reject(CodeInvalid)
	case t.lookup(ObjLease(l.ID)) != nil:
		return reject(CodeExists)
	}
	out := done()
	if t.firstAttempt != nil {
		if first := find[Lease](t, objLeaseHash(t.firstAttempt.Token)); first != nil {
			t.beginRevocation(*first)
		}
		out.Duplicate, out.replaced = true, true
	}
	l.State, l.Created, l.Deadline, l.Changed = LeaseCreating, t.index, t.time+millis(LeaseDeadline), t.index
	l.Confirmed, l.Drops, l.Tries, l.NextTry, l.LastError = false, 0, 0, 0, ""
	t.put(ObjLease(l.ID), &l)
	t.setDue(&l)
	for _, scope := range l.scopes() {
		t.put(objLeaseOf(scope, l.Created, l.ID), &marker{})
	}
	more := *find[leaseTerms](t, objLeaseTerms(l.Revision))
	more.Leases++
	t.put(objLeaseTerms(l.Revision), &more)
	out.note = leaseNote(&l)
	return out
}

// leaseNote names a lease in audit records.
func leaseNote(l *Lease) string { return "lease " + LeaseText(l.ID) + " user " + l.Username }

func (b *LeaseActivate) apply(t *tx) outcome {
	have := find[Lease](t, ObjLease(b.ID))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case have.Principal != t.cmd.Principal:
		return reject(CodeDenied)
	case have.State != LeaseCreating || t.isMarkedRevoked(have):
		return reject(CodeConflict)
	case have.Deadline <= t.time || have.Expires <= t.time:
		return reject(CodeExpired)
	}
	next := *have
	next.State, next.Confirmed = LeaseActive, true
	return t.changeLease(have, &next)
}

func (b *LeaseRenew) apply(t *tx) outcome {
	have := find[Lease](t, ObjLease(b.ID))
	switch {
	case have == nil:
		return reject(CodeNotFound)
	case have.Principal != t.cmd.Principal:
		return reject(CodeDenied)
	case have.State != LeaseActive || t.isMarkedRevoked(have):
		return reject(CodeConflict)
	case have.Expires <= t.time || b.Expires <= t.time:
		return reject(CodeExpired)
	case b.Expires > have.MaxExpires:
		return reject(CodeInvalid)
	}
	next := *have
	next.Expires, next.MAC = b.Expires, b.MAC
	return t.changeLease(have, &next)
}

// changeLease stores a lease that ends at another time now.
func (t *tx) changeLease(have, next *Lease) outcome {
	t.clearDue(have)
	next.Changed = t.index
	t.put(ObjLease(next.ID), next)
	t.setDue(next)
	t.retainTokenForLease(next)
	out := done()
	out.note = leaseNote(next)
	return out
}

func (t *tx) setDue(l *Lease) {
	key := objLeaseDue(l.due(), l.ID)
	t.put(key, &marker{})
	t.due.lease = min(t.due.lease, key)
}

func (t *tx) clearDue(l *Lease) { t.del(objLeaseDue(l.due(), l.ID)) }
