package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math"
	"slices"
	"strings"
	"time"
)

// Kinds of lease scopes. A scope is a group of leases that can be listed or revoked together,
// identified by its kind and a name.
const (
	LeasesOfRole      = "role"      // the scope name is the role's VAULT/NAME
	LeasesOfPrincipal = "principal" // the scope name is workload/VAULT/NAME or user/NAME
	LeasesOfPipeline  = "pipeline"  // the scope name is the pipeline's VAULT/NAME
	// LeasesOfAdmin selects the leases whose database users were created with the admin credentials
	// in a given secret. The scope name is that secret's VAULT/PATH. The leases in this scope can
	// be revoked together, but cannot be listed.
	LeasesOfAdmin = "admin"
	LeasesOfLogin = "login" // LoginScope returns the scope name
	LeasesOfClaim = "claim" // ClaimScope returns the scope name
	// LeasesOfShare selects the leases that one vault (WITH) has obtained through a lease role or
	// upstream that another vault (VAULT) shares with it. The scope name is WITH/VAULT/KIND/NAME,
	// as in ShareName.
	LeasesOfShare = "share"

	leasesOfPipelineUser = "pipelineuser" // the scope name is VAULT/PIPELINE/user/NAME or VAULT/PIPELINE/group/NAME
)

// LoginScope returns the scope name that groups the leases obtained with one login (see
// LeasesOfLogin). Normally each token has its own scope. Logins through an external identity
// provider are an exception, because one job may log in that way many times. Their tokens share a
// scope if they have the same principal, issuer and claims.
func LoginScope(t Token) string {
	if t.Issuer != "" {
		return t.Principal + "/" + scopeHash(tuple(nil).text(t.Issuer).claims(t.Claims))
	}
	return t.Principal + "/" + scopeHash(tuple(nil).bytes(t.Hash))
}

// ClaimScope returns the scope name that groups the leases of all tokens with the given claim (see
// LeasesOfClaim). The name is a hash, because a claim may be too long for a database key.
func ClaimScope(c Claim) string { return scopeHash(tuple(nil).text(c.Name).text(c.Value)) }

func scopeHash(t tuple) string {
	sum := sha256.Sum256(t)
	return hex.EncodeToString(sum[:16])
}

func leaseScope(kind, name string) string { return kind + "/" + name }

// leaseMark revokes a whole group of leases (a scope, such as all leases of a role) with a single
// write. It covers the leases that exist when it is written. LeaseSweep later queues those leases
// for revocation in batches. Until then, the mark prevents them from being renewed or activated.
type leaseMark struct {
	Scope string
	Index uint64 // the mark covers leases created up to this Raft index
	// Admin restricts the mark to leases that were created with the admin credentials in one
	// secret. Vault and Path name that secret. Version is the highest secret version whose leases
	// are revoked.
	Admin   bool
	Vault   string
	Path    string
	Version uint32
	Cursor  string // the last index key that LeaseSweep has processed for this mark
	Changed uint64
}

func (o *leaseMark) changed() uint64 { return o.Changed }

// LeaseRevoke starts revoking the lease with the given ID, or a group of leases. The `Of` field is
// the kind of group, such as LeasesOfRole, and `Name` identifies the group. For LeasesOfAdmin,
// `Version` is the highest version of the admin secret whose leases are revoked.
type LeaseRevoke struct {
	ID      [16]byte
	Of      string
	Name    string
	Version uint32
	Failure string // with ID: why the lease's user could not be created, if that is the cause
}

// LeaseSweep starts revoking leases that have expired or are marked for revocation. It examines at
// most Limit leases.
type LeaseSweep struct {
	Limit uint32
	From  string // LeaseSwept.Next of the previous sweep, or empty
}

// LeaseSwept is the result of a LeaseSweep command, returned in Result.Value.
type LeaseSwept struct {
	Leases int    // number of leases examined
	More   bool   // more leases are due for revocation
	Next   string // the position among the marks at which the next sweep continues
}

// LeaseOutcomes records the results of attempts to drop the database users of revoked leases.
type LeaseOutcomes struct{ Outcomes []LeaseOutcome }

// LeaseOutcome is the result of one attempt to drop a lease's database user.
type LeaseOutcome struct {
	ID [16]byte
	// Changed is the value of Lease.Changed when the attempt began. If the lease has changed since,
	// this outcome is ignored.
	Changed   uint64
	Dropped   bool
	Error     string // human-readable; never contains a secret
	Permanent bool   // the error is permanent, so retrying will not help
}

// LeaseRetry requeues leases in the LeaseIrrevocable state, so that the leader tries again to drop
// their database users.
type LeaseRetry struct{ IDs [][16]byte }

// LeaseForget deletes irrevocable leases (LeaseIrrevocable) without dropping their database users.
type LeaseForget struct{ IDs [][16]byte }

// beginRevocation queues a lease for revocation, so that the leader drops the lease's database
// user. It does nothing if the revocation has already begun.
func (t *tx) beginRevocation(l Lease) {
	if l.State != LeaseCreating && l.State != LeaseActive {
		return
	}
	l.State, l.Tries, l.NextTry, l.Changed = LeaseRevoking, 0, t.time, t.index
	t.put(ObjLease(l.ID), &l)
}

// forgetLease deletes a lease, and its role's revision if nothing else uses that.
func (t *tx) forgetLease(l *Lease) {
	t.del(ObjLease(l.ID))
	name := objLeaseTerms(l.Revision)
	if have := find[leaseTerms](t, name); have != nil {
		less := *have
		less.Leases--
		t.put(name, &less)
		if role := find[LeaseRole](t, ObjLeaseRole(l.Vault, l.Role)); role == nil || role.Revision != l.Revision {
			t.dropTerms(l.Revision)
		}
	}
}

func (b *LeaseRevoke) apply(t *tx) outcome {
	switch {
	case b.ID != [16]byte{} && b.Of == "" && b.Name == "" && b.Version == 0:
		have := find[Lease](t, ObjLease(b.ID))
		if have == nil {
			return reject(CodeNotFound)
		}
		out := done()
		out.note = leaseNote(have)
		if have.State == LeaseCreating || have.State == LeaseActive {
			t.emit(Event{Kind: EventLeaseRevoked, Vault: have.Vault, Path: have.Role})
		}
		if b.Failure != "" {
			t.setLeaseFailure(have, b.Failure)
		}
		t.beginRevocation(*have)
		return out
	case b.ID != [16]byte{} || !isPath(b.Name) || b.Version != 0 && b.Of != LeasesOfAdmin:
		return reject(CodeInvalid)
	}
	switch b.Of {
	case LeasesOfRole, LeasesOfPipeline, LeasesOfLogin, LeasesOfClaim:
		t.revokeLeases(b.Of, b.Name)
	case LeasesOfPrincipal:
		if !isIdentity(b.Name) {
			return reject(CodeInvalid)
		}
		t.revokeLeases(b.Of, b.Name)
	case LeasesOfAdmin:
		vault, path, ok := strings.Cut(b.Name, "/")
		if !ok {
			return reject(CodeInvalid)
		}
		t.revokeLeasesOfAdmin(vault, path, b.Version)
	default:
		return reject(CodeInvalid)
	}
	return done()
}

// revokeLeases revokes all existing leases of a scope.
func (t *tx) revokeLeases(of, name string) { t.markLeases(leaseMark{Scope: leaseScope(of, name)}) }

// revokeLeasesOfAdmin revokes the leases whose database users were created with the given admin
// secret, up to the given version. Version 0 means all versions. It scans all lease roles, which is
// cheap because there are few.
func (t *tx) revokeLeasesOfAdmin(vault, path string, version uint32) {
	if version == 0 {
		version = math.MaxUint32
	}
	var scopes []string
	for _, terms := range all[leaseTerms](t, prefixLeaseTerms) {
		role := &terms.Role
		scope := leaseScope(LeasesOfRole, leaseRoleOf(role.Vault, role.Name))
		if role.Vault == vault && role.AdminPath == path && !slices.Contains(scopes, scope) {
			scopes = append(scopes, scope)
		}
	}
	for _, scope := range scopes {
		t.markLeases(leaseMark{Scope: scope, Admin: true, Vault: vault, Path: path, Version: version})
	}
}

func (n ShareName) leaseScope() string {
	return leaseScope(LeasesOfShare, n.With+"/"+n.Vault+"/"+n.Kind+"/"+n.Name)
}

// revokeUnsharedLeases revokes the leases that the vault `with` has obtained from the vault
// `vault`, if `vault` no longer shares the lease's role or upstream with it. It does one database
// seek for each role or upstream that has such leases.
func (t *tx) revokeUnsharedLeases(vault, with string) {
	if t.lookup(ShareName{Vault: vault, With: with, Kind: ShareVault}.Key()) != nil {
		return
	}
	root := prefixLeaseOf + leaseScope(LeasesOfShare, with+"/"+vault+"/")
	for from := root; ; {
		used := ""
		for key := range t.names(root, from) {
			used, _, _ = strings.Cut(key[len(root):], "\x00")
			break
		}
		if used == "" {
			return
		}
		n := ShareName{Vault: vault, With: with}
		if n.Kind, n.Name, _ = strings.Cut(used, "/"); t.lookup(n.Key()) == nil {
			t.markLeases(leaseMark{Scope: n.leaseScope()})
			t.accept()
		}
		from = root + used + "\x01"
	}
}

// markLeases stores m, which revokes the leases in m's scope. It stores nothing if the scope has no
// leases.
func (t *tx) markLeases(m leaseMark) {
	empty := true
	for range t.names(leasesOf(m.Scope), "") {
		empty = false
		break
	}
	if empty {
		return
	}
	if before := find[leaseMark](t, m.name()); before != nil {
		if m.Version <= before.Version { // the mark covers no more of the leases before its cursor
			m.Version, m.Cursor = before.Version, before.Cursor
		}
	}
	m.Index, m.Changed = t.index, t.index
	t.put(m.name(), &m)
	if kind, name, _ := strings.Cut(m.Scope, "/"); kind == LeasesOfRole {
		vault, role, _ := strings.Cut(name, "/")
		t.emit(Event{Kind: EventLeaseRevoked, Vault: vault, Path: role})
	}
}

// name returns the database key of the revocation mark. Marks for an admin secret have their own
// keys. A lease role can therefore have one mark for all its leases, plus one mark for each admin
// secret.
func (m *leaseMark) name() string {
	if m.Admin {
		return prefixLeaseMark + LeasesOfAdmin + "/" + m.Vault + "/" + m.Path + "\x00" + m.Scope
	}
	return prefixLeaseMark + m.Scope
}

// covers reports whether the mark revokes l, which must be in the mark's scope.
func (m *leaseMark) covers(f finder, l *Lease) bool {
	if l.Created > m.Index {
		return false
	}
	if !m.Admin {
		return true
	}
	terms := find[leaseTerms](f, objLeaseTerms(l.Revision))
	return terms != nil && terms.Role.Vault == m.Vault && terms.Role.AdminPath == m.Path &&
		l.AdminVersion <= m.Version
}

// isMarkedRevoked reports whether any leaseMark revokes the lease.
func (t *tx) isMarkedRevoked(l *Lease) bool {
	scopes := l.scopes()
	names := make([]string, 0, len(scopes)+1)
	for _, scope := range scopes {
		names = append(names, prefixLeaseMark+scope)
	}
	if terms := find[leaseTerms](t, objLeaseTerms(l.Revision)); terms != nil {
		admin := leaseMark{Admin: true, Vault: terms.Role.Vault, Path: terms.Role.AdminPath, Scope: scopes[0]}
		names = append(names, admin.name())
	}
	for _, name := range names {
		if m := find[leaseMark](t, name); m != nil && m.covers(t, l) {
			return true
		}
	}
	return false
}

// leasesPerTurn is the maximum number of leases that LeaseSweep examines for one owner's revocation
// marks (leaseMark) before it moves on to the next owner. See afterMarkGroup.
const leasesPerTurn = 8

// apply starts revoking up to b.Limit leases. It first handles expired leases, oldest first, and
// then leases that a leaseMark has revoked. If there are marks, half of the limit is reserved for
// them. Marks are processed round-robin by owner, so that one vault cannot delay the revocation of
// another vault's leases.
//
// The staged changes are accepted (tx.accept) after each lease, because lookups get slower as
// staged changes accumulate.
func (b *LeaseSweep) apply(t *tx) outcome {
	limit := int(min(max(b.Limit, 1), MaxLeaseBatch))
	next, reserved := b.From, 0
	if t.nextMark(next) != "" {
		reserved = (limit + 1) / 2
	}
	left, more := t.sweepLeases(limit - reserved)
	for left += reserved; left > 0; {
		name := t.nextMark(next)
		if name == "" {
			break
		}
		left -= t.sweepMark(name, min(left, leasesPerTurn))
		next = afterMarkGroup(name[len(prefixLeaseMark):])
	}
	out := done()
	out.Value = LeaseSwept{Leases: limit - left, More: more || left == 0, Next: next}
	return out
}

// nextMark returns the database key of the first leaseMark at or after the given position (see
// LeaseSwept.Next). If there is none, the search wraps around to the first leaseMark. nextMark
// returns "" if no leaseMark exists.
func (t *tx) nextMark(position string) string {
	for _, from := range []string{position, ""} {
		for name := range t.names(prefixLeaseMark, prefixLeaseMark+from) {
			return name
		}
	}
	return ""
}

// afterMarkGroup returns the scan position just past the group of the given leaseMark key. A group
// consists of all marks with the same scope kind and the same owner. The owner is a vault, a user,
// or the pair of vaults in a share.
func afterMarkGroup(mark string) string {
	n := 2 // KIND/VAULT
	switch firstSegment(mark) {
	case LeasesOfPrincipal, LeasesOfLogin, LeasesOfShare:
		n = 3 // KIND/workload/VAULT, KIND/user/NAME or KIND/WITH/VAULT
	}
	if segments := strings.SplitAfter(mark, "/"); len(segments) > n {
		return string(prefixEnd(strings.Join(segments[:n], "")))
	}
	return mark + "\x00"
}

// sweepMark starts revoking the leases that the named leaseMark covers. It examines at most `left`
// leases. It returns the number of leases examined, or 1 if that number is zero.
func (t *tx) sweepMark(name string, left int) int {
	m := *find[leaseMark](t, name)
	root := leasesOf(m.Scope)
	from := ""
	if m.Cursor != "" {
		from = m.Cursor + "\x00"
	}
	var keys []string
	finished := true
	for key := range t.names(root, from) {
		if created, _ := leaseOfKey(key[len(root):]); created > m.Index {
			break
		}
		if len(keys) == left {
			finished = false
			break
		}
		keys = append(keys, key)
	}
	for _, key := range keys {
		_, id := leaseOfKey(key[len(root):])
		if l := find[Lease](t, ObjLease(id)); l != nil && m.covers(t, l) {
			t.beginRevocation(*l)
			t.accept()
		}
		m.Cursor = key
	}
	if finished {
		t.del(name)
	} else {
		m.Changed = t.index
		t.put(name, &m)
	}
	t.accept()
	return max(1, len(keys))
}

// sweepLeases revokes at most `left` expired leases. It returns the unused part of that limit, and
// whether more leases have expired.
func (t *tx) sweepLeases(left int) (rest int, more bool) {
	if left == 0 {
		return 0, true
	}
	var keys []string
	floor := string(prefixEnd(prefixLeaseDue))
	for key := range t.names(prefixLeaseDue, t.s.sweeps.lease) {
		if due := leaseDueAt(key) <= t.time; !due || len(keys) == left {
			floor, more = key, due
			break
		}
		keys = append(keys, key)
	}
	for _, key := range keys {
		if l := find[Lease](t, ObjLease([16]byte([]byte(key[len(key)-16:])))); l != nil {
			t.beginRevocation(*l)
			t.accept()
		}
	}
	t.s.sweeps.lease = floor
	return left - len(keys), more
}

func leaseDueAt(key string) int64 {
	return int64(binary.BigEndian.Uint64([]byte(key[len(prefixLeaseDue) : len(prefixLeaseDue)+8])))
}

func (b *LeaseOutcomes) apply(t *tx) outcome {
	if len(b.Outcomes) == 0 || len(b.Outcomes) > MaxLeaseBatch {
		return reject(CodeInvalid)
	}
	for i := range b.Outcomes {
		o := &b.Outcomes[i]
		have := find[Lease](t, ObjLease(o.ID))
		if have == nil || have.State != LeaseRevoking || have.Changed != o.Changed {
			continue // ignore a stale outcome; for example, another leader has already recorded one
		}
		t.recordLeaseOutcome(*have, o)
		t.accept()
	}
	return done()
}

func (t *tx) recordLeaseOutcome(l Lease, o *LeaseOutcome) {
	// `second` is the time of the second drop of the database user. Only a lease that was never
	// activated needs a second drop.
	second := l.Deadline + millis(LeaseSecondDropDelay)
	if o.Dropped && (l.Confirmed || t.time >= second || l.Drops > 0) {
		t.forgetLease(&l)
		return
	}
	l.Changed = t.index
	if o.Dropped {
		// The lease was never activated, so a former leader's request to create the database user
		// may still be in flight. Drop the user again later.
		l.Drops++
		l.Tries, l.LastError, l.NextTry = 0, "", second
	} else {
		l.Tries++
		l.LastError = strings.ToValidUTF8(o.Error[:min(len(o.Error), maxLeaseError)], "")
		l.NextTry = t.time + millis(leaseBackoff(l.Tries))
	}
	if l.Tries >= LeaseTries || o.Permanent && l.Tries >= LeasePermanentTries {
		l.State, l.NextTry = LeaseIrrevocable, 0
	}
	t.put(ObjLease(l.ID), &l)
}

// leaseBackoff returns the delay before the next attempt to drop a lease's database user. The delay
// doubles after each failure, up to maxLeaseBackoff.
func leaseBackoff(tries uint32) time.Duration {
	return min(minLeaseBackoff<<min(tries-1, 20), maxLeaseBackoff)
}

func (b *LeaseRetry) apply(t *tx) outcome {
	return t.updateIrrevocableLeases(b.IDs, func(l Lease) {
		l.State, l.Tries, l.NextTry, l.Changed = LeaseRevoking, 0, t.time, t.index
		t.put(ObjLease(l.ID), &l)
	})
}

func (b *LeaseForget) apply(t *tx) outcome {
	return t.updateIrrevocableLeases(b.IDs, func(l Lease) { t.forgetLease(&l) })
}

// updateIrrevocableLeases calls the change function for each given lease. If any of the leases is
// not in the LeaseIrrevocable state, the command is rejected and nothing changes.
func (t *tx) updateIrrevocableLeases(ids [][16]byte, change func(Lease)) outcome {
	if len(ids) == 0 || len(ids) > MaxLeaseBatch {
		return reject(CodeInvalid)
	}
	for i, id := range ids {
		have := find[Lease](t, ObjLease(id))
		if have == nil || have.State != LeaseIrrevocable || slices.Contains(ids[:i], id) {
			return reject(CodeNotFound)
		}
	}
	for _, id := range ids {
		change(*find[Lease](t, ObjLease(id)))
		t.accept()
	}
	return done()
}
