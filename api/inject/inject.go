// Package inject delivers secret values to one execution (run) of a job. Both the server and the
// client use it.
//
// The job generates a key pair and sends the public key with its request. The private key never
// leaves the process. The cluster encrypts the values with a random response key, and encrypts the
// response key to the job's public key with HPKE (RFC 9180).
//
// Each value is bound to the cluster, the principal, the reference and the version, so an attacker
// cannot swap values. HPKE's base mode does not authenticate the sender, but TLS proves that the
// response comes from the cluster.
package inject

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const (
	domain          = "hizo/inject/v1"
	responseKeyInfo = "hizo/inject/response-key/v1"
)

// NewSender returns the Sender that encrypts the values of one response. Put the Sender's
// EncryptedKey in the response_key field. The executionKey must be an MLKEM768-X25519 public key;
// otherwise the error is hybrid.ErrPublicKey.
func NewSender(executionKey []byte) (*hybrid.Sender, error) {
	return hybrid.NewSender(executionKey, []byte(responseKeyInfo))
}

// NewReceiver returns the Receiver for the values of a response. Its error wraps hybrid.ErrOpen.
func NewReceiver(key *hybrid.Key, responseKey []byte) (*hybrid.Receiver, error) {
	r, err := key.NewReceiver(responseKey, []byte(responseKeyInfo))
	if err != nil {
		return nil, fmt.Errorf("open the key of the response: %w", err)
	}
	return r, nil
}

// Target identifies a value and its recipient. The ciphertext is bound to it.
type Target struct {
	Cluster   string // cluster ID as 32 hex digits
	Principal string // recipient, such as "workload/train"
	Vault     string
	Path      string
	Field     string
	Version   uint32 // version of the secret; never 0
}

// Info returns the associated data that binds a ciphertext to t.
func (t Target) Info() []byte {
	n := len(domain) + len(t.Cluster) + len(t.Principal) + len(t.Vault) + len(t.Path) + len(t.Field) + 7*4 + 4
	b := aad.AppendString(make([]byte, 0, n), domain)
	b = aad.AppendString(b, t.Cluster)
	b = aad.AppendString(b, t.Principal)
	b = aad.AppendString(b, t.Vault)
	b = aad.AppendString(b, t.Path)
	b = aad.AppendString(b, t.Field)
	return aad.AppendUint32(b, t.Version)
}

// ClusterText formats a cluster ID as 32 hex digits, the form used in Target and in messages.
func ClusterText(id [16]byte) string { return hex.EncodeToString(id[:]) }

// SealValue encrypts a value for a response.
func SealValue(to *hybrid.Sender, t Target, value secret.Bytes) []byte {
	return to.Seal(value.Reveal(), t.Info())
}

// OpenValue decrypts the result of SealValue for the same target.
func OpenValue(from *hybrid.Receiver, t Target, sealed []byte) (secret.Bytes, error) {
	value, err := from.Open(sealed, t.Info())
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open %s/%s#%s@%d: %w", t.Vault, t.Path, t.Field, t.Version, err)
	}
	return value, nil
}
