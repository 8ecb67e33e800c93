package inject

import (
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const leaseDomain = "hizo/lease/v1"

// LeaseTarget is like Target, for the user name or the password of a lease.
type LeaseTarget struct {
	Cluster   string // cluster ID as 32 hex digits
	Principal string // recipient, such as "workload/train"
	Vault     string
	Role      string
	Lease     string // lease ID
	Field     string // "username" or "password"
}

// Info returns the associated data that binds a ciphertext to t.
func (t LeaseTarget) Info() []byte {
	b := aad.AppendString(nil, leaseDomain)
	b = aad.AppendString(b, t.Cluster)
	b = aad.AppendString(b, t.Principal)
	b = aad.AppendString(b, t.Vault)
	b = aad.AppendString(b, t.Role)
	b = aad.AppendString(b, t.Lease)
	return aad.AppendString(b, t.Field)
}

// SealLease encrypts a user name or a password for a response.
func SealLease(to *hybrid.Sender, t LeaseTarget, value secret.Bytes) []byte {
	return to.Seal(value.Reveal(), t.Info())
}

// OpenLease decrypts the result of SealLease for the same target.
func OpenLease(from *hybrid.Receiver, t LeaseTarget, sealed []byte) (secret.Bytes, error) {
	value, err := from.Open(sealed, t.Info())
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open the %s of lease %s of %s/%s: %w", t.Field, t.Lease,
			t.Vault, t.Role, err)
	}
	return value, nil
}
