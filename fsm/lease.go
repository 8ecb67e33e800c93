package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"strings"
	"time"
)

// A lease is a dynamic credential: a database user that the cluster creates for one run of a job
// and later drops. The state never holds its password. A command is committed before and after each
// step on the database server, so that a crash leaves no orphaned user:
//
//	command        state      meaning
//	LeaseCreate    creating   the database user may be created now, until a deadline
//	               ─ the leader creates the user on the database server ─
//	LeaseActivate  active     the user exists, and its password may be returned to the caller
//	LeaseSweep     revoking   the lease missed its deadline, expired, or was revoked
//	               ─ the leader drops the user on the database server ─
//	LeaseOutcomes  (none)     the user was dropped, and the lease is deleted
//
// If dropping the user fails, the leader retries later. After too many failures, the lease becomes
// irrevocable, and an operator must resolve it.
//
// On disk:
//
//	leaserole/VAULT/NAME         LeaseRole: the settings for new leases
//	leaseterms/REVISION          leaseTerms: one revision of a role, and the number of leases that use it
//	lease/ID                     Lease
//	leasedue/TIME ID             index of creating and active leases, by expiry
//	leasequeue/QUEUE 0 TIME ID   index of revoking leases, by Lease.Queue and time of the next attempt
//	leasedead/ID                 index of irrevocable leases
//	leaseof/SCOPE 0 INDEX ID     index of leases by scope, such as a role or a principal, oldest first
//	leasemark/SCOPE              leaseMark: marks a scope's leases as revoked until LeaseSweep has processed them
//
// Each vault has its own revocation queue for each database server, so an unreachable server does
// not delay the other servers, and one vault's backlog does not delay another vault.

// Limits of leases. Like those in limits.go, they must be the same on all nodes.
const (
	MaxLeaseBatch   = 128         // maximum leases changed by one command
	MaxLeaseOptions = 64          // maximum options per role
	MaxRoleLeases   = 1_000_000   // upper bound of LeaseRole.Limit
	LeaseDeadline   = time.Minute // maximum time allowed between LeaseCreate and LeaseActivate
	// LeaseSecondDropDelay applies to leases that were never activated. A delayed request could
	// create the database user of such a lease after the user was dropped. So the user is dropped a
	// second time, this long after Lease.Deadline.
	LeaseSecondDropDelay = 5 * time.Minute

	LeaseTries          = 12 // failed attempts to drop a database user before the lease is marked irrevocable
	LeasePermanentTries = 3  // used instead of LeaseTries if the database server reports a permanent error
	minLeaseBackoff     = time.Second
	maxLeaseBackoff     = 15 * time.Minute
	maxLeaseError       = 256
)

// LeaseState is the state of a lease.
type LeaseState uint8

// States of a lease. A lease is deleted once its database user is dropped.
const (
	LeaseCreating    LeaseState = 1
	LeaseActive      LeaseState = 2
	LeaseRevoking    LeaseState = 3
	LeaseIrrevocable LeaseState = 4
)

// Lease is one dynamic credential: a temporary user on a database server.
type Lease struct {
	ID           [16]byte
	Vault, Role  string
	Revision     [16]byte // copied from the LeaseRole
	Server       string   // copied from the LeaseRole
	Principal    string
	Pipeline     string // "VAULT/NAME", or empty
	Username     string
	Issued       int64 // cluster time in ms, like Expires and MaxExpires
	Expires      int64
	MaxExpires   int64
	AdminVersion uint32 // version of the secret with the admin credentials that created the database user
	MAC          []byte

	// The following fields are set by Apply.
	State    LeaseState
	Created  uint64 // Raft index at which the lease was created
	Deadline int64  // time by which the lease must be activated, or it is revoked
	// Confirmed is true once the lease has been activated. The database user of such a lease needs
	// no second drop (see LeaseSecondDropDelay).
	Confirmed bool
	Drops     uint32 // number of times the database user was dropped successfully; see LeaseSecondDropDelay
	Tries     uint32 // failed attempts to drop the database user since the last success
	NextTry   int64
	LastError string
	Changed   uint64

	Login  string  // identifies the login that requested the lease; see LoginScope
	Claims []Claim // claims of the requesting token, sorted
	Group  string  // "group/NAME" if a user runs the pipeline as a member of that group
	// Upstream names the Upstream object (an external server behind Hizo's credential proxy)
	// through which the lease was requested. The object is in the lease's vault. The field is empty
	// if the lease was requested directly.
	Upstream string
}

func (o *Lease) changed() uint64 { return o.Changed }

// LeaseCreate creates a lease. A retry with the same request ID revokes the first lease and creates
// a new one, because the client may not have received the first password. The new lease uses a
// different database user. Otherwise a delayed statement from the original request could overwrite
// the new password on the database server.
type LeaseCreate struct{ Lease Lease }

// LeaseActivate marks a lease as active, so that its password can be returned to the caller. The
// command is rejected if the lease is already being revoked.
type LeaseActivate struct{ ID [16]byte }

// LeaseRenew sets the expiry of a lease, up to its MaxExpires.
type LeaseRenew struct {
	ID      [16]byte
	Expires int64
	MAC     []byte
}

func leaseRoleOf(vault, name string) string { return vault + "/" + name }

// Queue returns the name of the lease's revocation queue, VAULT/SERVER.
func (l *Lease) Queue() string { return l.Vault + "/" + l.Server }

// scopes lists the groups that the lease belongs to, such as its role and its principal. Leases can
// be listed and revoked by scope.
func (l *Lease) scopes() []string {
	scopes := []string{
		leaseScope(LeasesOfRole, leaseRoleOf(l.Vault, l.Role)), leaseScope(LeasesOfPrincipal, l.Principal),
	}
	if l.Pipeline != "" {
		scopes = append(scopes, leaseScope(LeasesOfPipeline, l.Pipeline))
		if isUser(l.Principal) {
			scopes = append(scopes, leaseScope(leasesOfPipelineUser, l.Pipeline+"/"+l.Principal))
		}
		if l.Group != "" {
			scopes = append(scopes, leaseScope(leasesOfPipelineUser, l.Pipeline+"/"+l.Group))
		}
	}
	if l.Login != "" {
		scopes = append(scopes, leaseScope(LeasesOfLogin, l.Login))
	}
	for _, c := range l.Claims {
		scopes = append(scopes, leaseScope(LeasesOfClaim, ClaimScope(c)))
	}
	if holder := l.HolderVault(); holder != l.Vault {
		share := ShareName{Vault: l.Vault, With: holder, Kind: ShareLeaseRole, Name: l.Role}
		if l.Upstream != "" {
			share.Kind, share.Name = ShareUpstream, l.Upstream
		}
		scopes = append(scopes, share.leaseScope())
	}
	return scopes
}

func (l *Lease) indexKeys() (keys []string) {
	for _, scope := range l.scopes() {
		keys = append(keys, objLeaseOf(scope, l.Created, l.ID))
	}
	switch l.State {
	case LeaseCreating:
		return append(keys, objLeaseDue(l.Deadline, l.ID))
	case LeaseActive:
		return append(keys, objLeaseDue(l.Expires, l.ID))
	case LeaseRevoking:
		return append(keys, objLeaseQueue(l.Queue(), l.NextTry, l.ID))
	}
	return append(keys, objLeaseIrrevocable(l.ID))
}

// HolderVault returns the vault of the workload or pipeline that holds the lease. The result
// differs from l.Vault only if l.Vault has shared the lease role or upstream with the holder's
// vault (see Share).
func (l *Lease) HolderVault() string {
	holder, isWorkload := strings.CutPrefix(l.Principal, "workload/")
	if !isWorkload {
		holder = l.Pipeline
	}
	if vault, _, ok := strings.Cut(holder, "/"); ok {
		return vault
	}
	return l.Vault
}

// MACDomain implements MACed.
func (Lease) MACDomain() string { return "hizo/mac/lease/1" }

// MACBody implements MACed. It covers everything that Apply does not set.
func (l Lease) MACBody() []byte {
	return tuple(nil).bytes(l.ID[:]).text(l.Vault).text(l.Role).bytes(l.Revision[:]).text(l.Server).text(l.Principal).
		text(l.Pipeline).text(l.Username).number(uint64(l.Issued)).number(uint64(l.Expires)).
		number(uint64(l.MaxExpires)).number(uint64(l.AdminVersion)).text(l.Login).claims(l.Claims).text(l.Group).
		text(l.Upstream)
}

// ObjLease returns the database key of a lease.
func ObjLease(id [16]byte) string { return prefixLease + LeaseText(id) }

// LeaseText formats a lease ID as 32 lowercase hex digits, the form shown to users and in audit
// records.
func LeaseText(id [16]byte) string { return hex.EncodeToString(id[:]) }

// ParseLease decodes a result of LeaseText. It returns an error unless text is exactly 32 lowercase
// hex digits.
func ParseLease(text string) (id [16]byte, err error) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) || hex.EncodeToString(b) != text {
		return id, errors.New("the id of a lease has 32 digits of 0-9 and a-f")
	}
	return [16]byte(b), nil
}

const (
	prefixLease            = "lease/"
	prefixLeaseTerms       = "leaseterms/"
	prefixLeaseDue         = "leasedue/"
	prefixLeaseQueue       = "leasequeue/"
	prefixLeaseIrrevocable = "leasedead/"
	prefixLeaseOf          = "leaseof/"
	prefixLeaseMark        = "leasemark/"
)

func objLeaseHash(id []byte) string          { return prefixLease + hex.EncodeToString(id) }
func objLeaseTerms(revision [16]byte) string { return prefixLeaseTerms + LeaseText(revision) }
func objLeaseIrrevocable(id [16]byte) string { return prefixLeaseIrrevocable + string(id[:]) }
func leasesOf(scope string) string           { return prefixLeaseOf + scope + "\x00" }
func leaseQueueOf(queue string) string       { return prefixLeaseQueue + queue + "\x00" }

func objLeaseDue(at int64, id [16]byte) string {
	return prefixLeaseDue + string(be64(uint64(at))) + string(id[:])
}

func objLeaseQueue(queue string, at int64, id [16]byte) string {
	return leaseQueueOf(queue) + string(be64(uint64(at))) + string(id[:])
}

func objLeaseOf(scope string, created uint64, id [16]byte) string {
	return leasesOf(scope) + string(be64(created)) + string(id[:])
}

// leaseOfKey decodes the end of a "leaseof/" index key: the Raft index at which the lease was
// created, and the lease ID.
func leaseOfKey(end string) (created uint64, id [16]byte) {
	copy(id[:], end[8:])
	return binary.BigEndian.Uint64([]byte(end)), id
}

// Lease returns the lease with the given ID, and whether it exists.
func (s *Store) Lease(id [16]byte) (Lease, bool) { return read[Lease](s, ObjLease(id)) }

func (b *LeaseCreate) apply(t *tx) outcome {
	l := b.Lease
	if l.ID == [16]byte{} || !isSegment(l.Vault) || !isSegment(l.Role) || !isPath(l.Username) ||
		!isIdentity(l.Principal) ||
		l.Principal != t.cmd.Principal || l.Pipeline != "" && !isPath(l.Pipeline) || l.Login != "" &&
		!isPath(l.Login) || l.Group != "" && !isGroup(l.Group) || l.Upstream != "" && !isSegment(l.Upstream) ||
		l.MaxExpires < l.Expires {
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
	more := *find[leaseTerms](t, objLeaseTerms(l.Revision))
	more.Leases++
	t.put(objLeaseTerms(l.Revision), &more)
	out.note = leaseNote(&l)
	return out
}

// leaseNote returns the text that identifies a lease in audit records.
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
	t.setLeaseFailure(have, "")
	return t.changeLease(&next)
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
	return t.changeLease(&next)
}

// changeLease stores a lease whose expiry has changed.
func (t *tx) changeLease(next *Lease) outcome {
	next.Changed = t.index
	t.put(ObjLease(next.ID), next)
	t.retainTokenForLease(next)
	out := done()
	out.note = leaseNote(next)
	return out
}

// checkLeases checks that lease roles, their revisions and leases are consistent.
func (v *verifier) checkLeases() {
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
		if l.State < LeaseCreating || l.State > LeaseIrrevocable {
			v.reportf("lease %q has state %d", name, l.State)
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
		}
	}
}
