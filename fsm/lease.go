package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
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

// LeaseRole configures dynamic credentials: which temporary users are created on which database
// server, and for how long.
type LeaseRole struct {
	Vault, Name string
	// Revision is a random ID that changes whenever the role is updated. Each lease refers to the
	// revision under which it was created.
	Revision [16]byte
	Target   string // "postgresql", "mariadb", "mysql" or "redis"
	// address of the database server, such as "postgresql db.example:5432"
	Server string
	Config TargetOptions // settings for the database server
	// AdminPath is the path, in this role's vault, of the secret that holds the database admin
	// credentials. Hizo uses them to create users.
	AdminPath  string
	DefaultTTL int64  // milliseconds
	MaxTTL     int64  // maximum lease lifetime in ms, including renewals
	Limit      uint32 // maximum number of concurrent leases
	By         string
	MAC        []byte

	Created int64  // set by Apply
	Changed uint64 // set by Apply
}

func (o *LeaseRole) changed() uint64 { return o.Changed }

// leaseTerms is one stored revision of a lease role. It is kept as long as it is the role's current
// revision or any lease refers to it.
type leaseTerms struct {
	Role    LeaseRole
	Leases  uint32
	Changed uint64

	Failure      string // why the last user could not be created; empty once a lease is activated
	FailureAdmin uint32 // Lease.AdminVersion of the lease that failed
}

func (o *leaseTerms) changed() uint64 { return o.Changed }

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

// LeaseRolePut creates or updates a lease role. Existing leases keep the revision that they were
// created under.
type LeaseRolePut struct{ Role LeaseRole }

// LeaseRoleDelete removes a role and revokes its leases.
type LeaseRoleDelete struct{ Vault, Name string }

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

// due returns the cluster time at which the lease expires.
func (l *Lease) due() int64 {
	if l.State == LeaseCreating {
		return l.Deadline
	}
	return l.Expires
}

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
func (LeaseRole) MACDomain() string { return "hizo/mac/leaserole/1" }

// MACBody implements MACed. It covers the whole role, because the role determines where the
// database admin credentials are sent and how they are used.
func (r LeaseRole) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Name).bytes(r.Revision[:]).text(r.Target).text(r.Server).options(r.Config).
		text(r.AdminPath).number(uint64(r.DefaultTTL)).number(uint64(r.MaxTTL)).
		number(uint64(r.Limit)).text(r.By)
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

// ObjLeaseRole returns the database key of a lease role, "leaserole/VAULT/NAME".
func ObjLeaseRole(vault, name string) string { return "leaserole/" + vault + "/" + name }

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

// LeaseRole returns the current revision of a lease role.
func (s *Store) LeaseRole(vault, name string) (LeaseRole, bool) {
	return read[LeaseRole](s, ObjLeaseRole(vault, name))
}

// LeaseTerms returns the given revision of a lease role, and the number of leases that refer to it.
func (s *Store) LeaseTerms(revision [16]byte) (LeaseRole, uint32, bool) {
	terms, ok := read[leaseTerms](s, objLeaseTerms(revision))
	return terms.Role, terms.Leases, ok
}

// LeaseFailure returns why the last user of a lease role's revision could not be created (see
// LeaseRevoke.Failure). It returns "" if a lease was activated since, or if the failed attempt used
// another version of the admin secret than adminVersion.
func (s *Store) LeaseFailure(revision [16]byte, adminVersion uint32) string {
	if terms, _ := read[leaseTerms](s, objLeaseTerms(revision)); terms.FailureAdmin == adminVersion {
		return terms.Failure
	}
	return ""
}

// LeaseRolesInUse returns the revisions of a vault's lease roles that are current or still have
// leases. It reads the roles of all vaults.
func (s *Store) LeaseRolesInUse(vault string) (roles []LeaseRole) {
	for _, terms := range listAfter[leaseTerms](s, prefixLeaseTerms, "") {
		if terms.Role.Vault == vault {
			roles = append(roles, terms.Role)
		}
	}
	return roles
}

// Lease returns the lease with the given ID, and whether it exists.
func (s *Store) Lease(id [16]byte) (Lease, bool) { return read[Lease](s, ObjLease(id)) }

// Leases lists up to `limit` leases of one group, in order of creation. The `of` argument is the
// kind of group, such as LeasesOfRole, and `name` identifies the group, such as "VAULT/NAME". If
// `of` is empty, all leases are listed, sorted by ID.
//
// Pass "" as the cursor for the first page, and the returned cursor for each later page. The
// returned cursor is "" after the last page.
func (s *Store) Leases(of, name, cursor string, limit int) (leases []Lease, next string) {
	prefix := prefixLease
	if of != "" {
		prefix = leasesOf(leaseScope(of, name))
	}
	return s.pageLeases(prefix, cursor, limit, func(string) bool { return true })
}

// VaultLeases lists leases that relate to a vault. If `of` is LeasesOfRole, it lists the leases
// issued by the vault's own lease roles. If `of` is LeasesOfShare, it lists the leases that the
// vault has obtained from roles that other vaults share with it. Pagination works as in
// Store.Leases.
func (s *Store) VaultLeases(of, vault, cursor string, limit int) (leases []Lease, next string) {
	return s.pageLeases(prefixLeaseOf+leaseScope(of, vault+"/"), cursor, limit, func(string) bool { return true })
}

// IrrevocableLeases lists up to limit leases whose database users could not be dropped. Pagination
// works as in Store.Leases.
func (s *Store) IrrevocableLeases(cursor string, limit int) (leases []Lease, next string) {
	return s.pageLeases(prefixLeaseIrrevocable, cursor, limit, func(string) bool { return true })
}

// LeaseQueue lists up to limit leases from a revocation queue (Lease.Queue), earliest first. It
// includes only leases that are due by the cluster time `until`. Pagination works as in
// Store.Leases.
func (s *Store) LeaseQueue(queue string, until int64, cursor string, limit int) (leases []Lease, next string) {
	prefix := leaseQueueOf(queue)
	return s.pageLeases(prefix, cursor, limit, func(key string) bool {
		return int64(binary.BigEndian.Uint64([]byte(key[len(prefix):]))) <= until
	})
}

// pageLeases reads leases through an index whose keys end with the lease ID. A cursor is the hex
// encoding of a key without the prefix.
func (s *Store) pageLeases(prefix, cursor string, limit int, want func(key string) bool) (leases []Lease, next string) {
	from := prefix
	if cursor != "" {
		end, err := hex.DecodeString(cursor)
		if err != nil {
			return nil, ""
		}
		from = prefix + string(end) + "\x00"
	}
	d := s.acquire()
	if d == nil {
		return nil, ""
	}
	defer d.Release()
	// Read from a snapshot, so that the index and the leases stay consistent during concurrent
	// writes.
	snap := db.Pebble(d).NewSnapshot()
	defer snap.Close()
	it, err := snap.NewIter(&pebble.IterOptions{LowerBound: []byte(from), UpperBound: prefixEnd(prefix)})
	if err != nil {
		s.fatal(err)
	}
	defer it.Close()
	last := ""
	for ok := it.First(); ok; ok = it.Next() {
		key := string(it.Key())
		if !want(key) {
			break
		}
		if len(leases) == limit {
			return leases, hex.EncodeToString([]byte(last))
		}
		last = key[len(prefix):]
		name := key
		if prefix != prefixLease {
			name = ObjLease([16]byte([]byte(key[len(key)-16:])))
		}
		data, closer, err := snap.Get([]byte(name))
		if errors.Is(err, pebble.ErrNotFound) {
			continue // skip the inconsistent index entry; Verify reports it
		}
		if err != nil {
			s.fatal(err)
		}
		o, err := decodeObject(name, data)
		if err := errors.Join(err, closer.Close()); err != nil {
			s.fatal(err)
		}
		leases = append(leases, *o.(*Lease))
	}
	if err := it.Error(); err != nil {
		s.fatal(err)
	}
	return leases, ""
}

// LeaseQueues returns a map from the name of each non-empty revocation queue to the time of the
// queue's next attempt to drop a database user. It does one database seek per queue, regardless of
// the number of leases.
func (s *Store) LeaseQueues() map[string]int64 {
	out := map[string]int64{}
	for from := ""; ; {
		key, ok := s.first(prefixLeaseQueue, from)
		if !ok {
			return out
		}
		queue, rest, _ := strings.Cut(key[len(prefixLeaseQueue):], "\x00")
		out[queue] = int64(binary.BigEndian.Uint64([]byte(rest)))
		from = prefixLeaseQueue + queue + "\x01"
	}
}

// LeasesDue returns the cluster time at which the next LeaseSweep command is needed, or 0 if it is
// needed now. The time may be earlier than necessary. The second result is false if no lease is
// waiting to expire or to be swept.
func (s *Store) LeasesDue() (int64, bool) {
	if _, marked := s.first(prefixLeaseMark, ""); marked {
		return 0, true
	}
	key, ok := s.first(prefixLeaseDue, "")
	if !ok {
		return 0, false
	}
	return leaseDueAt(key), true
}

// LeaseCounts holds the number of leases by state.
type LeaseCounts struct {
	Held        int // leases that are being created or are active
	Revoking    int // leases whose database users are waiting to be dropped
	Irrevocable int // leases whose database users could not be dropped
}

// LeaseCounts counts the leases by state. It reads only database keys, and takes tens of
// milliseconds for 100,000 leases.
func (s *Store) LeaseCounts() LeaseCounts {
	c := LeaseCounts{Revoking: s.count(prefixLeaseQueue), Irrevocable: s.count(prefixLeaseIrrevocable)}
	c.Held = max(0, s.count(prefixLease)-c.Revoking-c.Irrevocable)
	return c
}

func (r *LeaseRole) wellFormed() bool {
	if !isSegment(r.Vault) || !isSegment(r.Name) || r.Revision == [16]byte{} || !isSegment(r.Target) ||
		!isPath(r.Server) ||
		!isPath(r.AdminPath) || len(r.Config) > MaxLeaseOptions || r.Limit == 0 ||
		r.Limit > MaxRoleLeases ||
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
	if t.lookup(ObjVault(role.Vault)) == nil {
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
	t.touchMark(ObjSecretUses(role.Vault))
	return done()
}

// dropTerms deletes a revision of a lease role if no lease refers to that revision. The caller must
// not pass a role's current revision.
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
	return t.changeLease(have, &next)
}

// setLeaseFailure stores why the user of a lease could not be created, or "" if it was created.
func (t *tx) setLeaseFailure(l *Lease, why string) {
	name := objLeaseTerms(l.Revision)
	have := find[leaseTerms](t, name)
	if have == nil || have.Failure == "" && why == "" {
		return
	}
	next := *have
	next.Failure = strings.ToValidUTF8(why[:min(len(why), maxLeaseError)], "")
	next.FailureAdmin, next.Changed = l.AdminVersion, t.index
	t.put(name, &next)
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

// changeLease stores a lease whose expiry has changed, and updates the index of leases by expiry.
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

// checkLeases checks that lease roles, their revisions, leases and the lease indexes are
// consistent.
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
			expected[objLeaseQueue(l.Queue(), l.NextTry, l.ID)] = true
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
				v.reportf("%q comes before the key at which sweeps begin", name)
			}
		}
	}
}
