package fsm

import (
	"slices"
	"strings"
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

// LeaseRolePut creates or updates a lease role. Existing leases keep the revision that they were
// created under.
type LeaseRolePut struct{ Role LeaseRole }

// LeaseRoleDelete removes a role and revokes its leases.
type LeaseRoleDelete struct{ Vault, Name string }

// MACDomain implements MACed.
func (LeaseRole) MACDomain() string { return "hizo/mac/leaserole/1" }

// MACBody implements MACed. It covers the whole role, because the role determines where the
// database admin credentials are sent and how they are used.
func (r LeaseRole) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Name).bytes(r.Revision[:]).text(r.Target).text(r.Server).options(r.Config).
		text(r.AdminPath).number(uint64(r.DefaultTTL)).number(uint64(r.MaxTTL)).
		number(uint64(r.Limit)).text(r.By)
}

// ObjLeaseRole returns the database key of a lease role, "leaserole/VAULT/NAME".
func ObjLeaseRole(vault, name string) string { return "leaserole/" + vault + "/" + name }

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
