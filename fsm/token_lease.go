package fsm

import (
	"bytes"
	"slices"
	"strings"
)

// A job may run longer than its login. So a token that has got or renewed a lease stays stored
// until the lease's maximum. After it has expired, it can renew and revoke leases and log out, and
// do nothing else. Whatever revokes the token ends that too.

// deleteAt is the cluster time at which the token is deleted.
func (o *storedToken) deleteAt() int64 {
	return max(o.Token.Expires, o.LeasesUntil) + millis(TokenRetention)
}

// LeasesUntil returns the cluster time up to which a token keeps its leases. It is 0 if the token
// had none, or was revoked.
func (s *Store) LeasesUntil(hash []byte) int64 {
	t, _ := readAlive[storedToken](s, ObjToken(hash))
	return t.LeasesUntil
}

// retainTokenForLease lets the token of this command keep a lease.
func (t *tx) retainTokenForLease(l *Lease) {
	for _, read := range t.cmd.Reads {
		if strings.HasPrefix(read.Object, ObjToken(nil)) {
			t.retainToken(read.Object, l.MaxExpires)
		}
	}
}

// retainToken raises LeasesUntil. The token's index stays, so that requests under way with it go on.
func (t *tx) retainToken(name string, until int64) {
	have := find[storedToken](t, name)
	if have == nil || have.LeasesUntil >= until {
		return
	}
	next := *have
	next.LeasesUntil = until
	t.put(name, &next)
	t.clearExpiry(have.deleteAt(), name)
	t.setExpiry(next.deleteAt(), name)
}

// allowedAfterExpiry reports whether this command may rest on an expired token.
func (t *tx) allowedAfterExpiry(o *storedToken) bool {
	if o.LeasesUntil <= t.time {
		return false
	}
	held := func(id [16]byte) bool {
		l := find[Lease](t, ObjLease(id))
		if l == nil {
			return true // the command fails and says so
		}
		return l.Principal == o.Token.Principal && l.Issued < o.Token.Expires && l.MaxExpires <= o.LeasesUntil
	}
	switch b := t.cmd.Body.(type) {
	case *LeaseRenew:
		return held(b.ID)
	case *LeaseRevoke:
		if b.Of == LeasesOfLogin { // a login by an issuer shares its scope with later ones
			return o.Token.Issuer == "" && b.Name == LoginScope(o.Token)
		}
		return b.Of == "" && held(b.ID)
	case *TokenRevoke:
		return bytes.Equal(b.Hash, o.Token.Hash)
	case nil: // the record of a refusal
		return !slices.ContainsFunc(t.cmd.Audits, func(a Audit) bool { return a.Decision == Allowed })
	}
	return false
}
