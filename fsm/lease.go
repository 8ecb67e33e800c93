package fsm

import "time"

// A lease is a user that the cluster makes at a database server for one run, and drops again. The
// state never holds its password. Each step has a record in the log before or after it, in an order
// that leaves no user behind after a crash:
//
//	record         state      meaning
//	LeaseCreate    creating   the user may be made now, until a deadline
//	               ─ the leader makes the user at the server ─
//	LeaseActivate  active     the user is there, and its password may be handed out
//	LeaseSweep     revoking   the lease has ended: deadline, expiry, or a revocation
//	               ─ the leader drops the user at the server ─
//	LeaseOutcomes  (none)     the user is gone, and the lease with it. After a failure the leader tries again later. After too
//	                          many failures the lease is dead, and an operator decides
//
// On disk:
//
//	leaserole/VAULT/NAME         LeaseRole: how new leases are made
//	leaseterms/REVISION          leaseTerms: a role as some leases were made under it, and how many there are
//	lease/ID                     Lease
//	leasedue/TIME ID             finds creating and active leases by the time at which they end
//	leasequeue/SERVER 0 TIME ID  finds revoking leases by server and next try, so that a server that is down delays its own only
//	leasedead/ID                 finds dead leases
//	leaseof/SCOPE 0 INDEX ID     finds leases by role, principal, pipeline, login and claim, in the order in which they were made
//	leasemark/SCOPE              leaseMark: revokes all leases of a scope, until LeaseSweep has reached each of them

// Limits of leases. They are replicated behavior, as those in limits.go.
const (
	MaxLeaseBatch        = 128             // leases that one command changes
	MaxLeaseOptions      = 64              // settings of a role
	MaxRoleLeases        = 1_000_000       // the highest limit that a role may have
	LeaseDeadline        = time.Minute     // the longest time from LeaseCreate to LeaseActivate
	LeaseSecondDropDelay = 5 * time.Minute // after that time a user that was never confirmed is dropped a second time

	LeaseTries          = 12 // failed tries to drop a user, until the lease is dead
	LeasePermanentTries = 3  // the same if the server says that another try won't help
	minLeaseBackoff     = time.Second
	maxLeaseBackoff     = 15 * time.Minute
	maxLeaseError       = 256
)

// LeaseRole describes the dynamic credentials of one role: which users are created at which server,
// and for how long.
type LeaseRole struct {
	Vault, Name string
	Revision    [16]byte      // random, and new with each change; leases name the revision that they were made under
	Target      string        // "postgresql", "mariadb" or "redis"
	Server      string        // for example "postgresql d.example:5432"; each server has its own queue of revocations
	Config      TargetOptions // of the server
	AdminVault  string        // the secret with the login that may make users
	AdminPath   string
	DefaultTTL  int64  // ms
	MaxTTL      int64  // ms, with all renewals
	Limit       uint32 // leases at a time
	By          string
	MAC         []byte

	Created int64  // set by Apply
	Changed uint64 // set by Apply
}

func (o *LeaseRole) changed() uint64 { return o.Changed }

// leaseTerms is a role as some leases were made under it. It stays as long as one of them does.
type leaseTerms struct {
	Role    LeaseRole
	Leases  uint32
	Changed uint64
}

func (o *leaseTerms) changed() uint64 { return o.Changed }

// LeaseState is the state of a lease.
type LeaseState uint8

// States of a lease. Once its user is dropped, a lease is deleted.
const (
	LeaseCreating    LeaseState = 1
	LeaseActive      LeaseState = 2
	LeaseRevoking    LeaseState = 3
	LeaseIrrevocable LeaseState = 4
)

// Lease is one dynamic credential: a temporary user at a server.
type Lease struct {
	ID           [16]byte
	Vault, Role  string
	Revision     [16]byte // of the role
	Server       string   // of the role
	Principal    string
	Pipeline     string // "VAULT/NAME", or empty
	Username     string
	Issued       int64 // cluster time in ms, as are the next two
	Expires      int64
	MaxExpires   int64
	AdminVersion uint32 // of the admin secret that made the user
	MAC          []byte

	// Set by Apply.
	State     LeaseState
	Created   uint64 // Raft index
	Deadline  int64  // when a creating lease ends
	Confirmed bool   // the lease was active, so the call that made the user has ended, and one drop is enough
	Drops     uint32 // drops that the server confirmed; see LeaseSecondDropDelay
	Tries     uint32 // failed tries since
	NextTry   int64
	LastError string
	Changed   uint64

	Login  string  // names the login that asked for the lease; see LoginScope
	Claims []Claim // that this login keeps, sorted
}

func (o *Lease) changed() uint64 { return o.Changed }

// LeaseRolePut creates or changes a role. Existing leases keep the terms that they were made under.
type LeaseRolePut struct{ Role LeaseRole }

// LeaseRoleDelete removes a role and revokes its leases.
type LeaseRoleDelete struct{ Vault, Name string }

// LeaseCreate opens a lease. A retry with the same request id revokes the first lease and opens
// another. The password of the first may have been lost, and a call that is still under way could
// change the password of a user that both share.
type LeaseCreate struct{ Lease Lease }

// LeaseActivate marks a lease as active, so that its password can be released. It is rejected once
// the lease is being revoked.
type LeaseActivate struct{ ID [16]byte }

// LeaseRenew sets the expiry of a lease, up to its MaxExpires.
type LeaseRenew struct {
	ID      [16]byte
	Expires int64
	MAC     []byte
}

func leaseRoleOf(vault, name string) string { return vault + "/" + name }

// due is when a lease ends by itself.
func (l *Lease) due() int64 {
	if l.State == LeaseCreating {
		return l.Deadline
	}
	return l.Expires
}

// scopes lists the scopes by which a lease can be found and revoked.
func (l *Lease) scopes() []string {
	scopes := []string{leaseScope(LeasesOfRole, leaseRoleOf(l.Vault, l.Role)), leaseScope(LeasesOfPrincipal, l.Principal)}
	if l.Pipeline != "" {
		scopes = append(scopes, leaseScope(LeasesOfPipeline, l.Pipeline))
		if isUser(l.Principal) {
			scopes = append(scopes, leaseScope(leasesOfPipelineUser, l.Pipeline+"/"+l.Principal))
		}
	}
	if l.Login != "" {
		scopes = append(scopes, leaseScope(LeasesOfLogin, l.Login))
	}
	for _, c := range l.Claims {
		scopes = append(scopes, leaseScope(LeasesOfClaim, ClaimScope(c)))
	}
	return scopes
}

// MACDomain implements MACed.
func (LeaseRole) MACDomain() string { return "hizo/mac/leaserole/1" }

// MACBody implements MACed. It covers the whole role: it decides where the admin login is sent, and
// what is done with it.
func (r LeaseRole) MACBody() []byte {
	return tuple(nil).text(r.Vault).text(r.Name).bytes(r.Revision[:]).text(r.Target).text(r.Server).options(r.Config).
		text(r.AdminVault).text(r.AdminPath).number(uint64(r.DefaultTTL)).number(uint64(r.MaxTTL)).
		number(uint64(r.Limit)).text(r.By)
}

// MACDomain implements MACed.
func (Lease) MACDomain() string { return "hizo/mac/lease/1" }

// MACBody implements MACed. It covers everything that Apply does not set.
func (l Lease) MACBody() []byte {
	return tuple(nil).bytes(l.ID[:]).text(l.Vault).text(l.Role).bytes(l.Revision[:]).text(l.Server).text(l.Principal).
		text(l.Pipeline).text(l.Username).number(uint64(l.Issued)).number(uint64(l.Expires)).
		number(uint64(l.MaxExpires)).number(uint64(l.AdminVersion)).text(l.Login).claims(l.Claims)
}
