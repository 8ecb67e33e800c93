// Package inject delivers secret values to one execution (run) of a job. Both the server and the
// client use it.
//
// The execution generates a key pair and sends the public key with the request. The cluster
// encrypts the values to it with HPKE (RFC 9180). The private key never leaves the process. Each
// ciphertext is bound to the cluster, the principal, the reference and the version, so an attacker
// cannot swap values. HPKE's base mode does not authenticate the sender; TLS proves that the
// response comes from the cluster.
package inject

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const domain = "hizo/inject/v1"

// Target identifies a value and its recipient. The ciphertext is bound to it.
type Target struct {
	Cluster   string // cluster ID as 32 hex digits
	Principal string // recipient, such as "workload/train"
	Vault     string
	Path      string
	Field     string
	Version   uint32 // version of the secret; never 0
}

// Info returns the HPKE info that binds a ciphertext to t.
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

// ClusterText formats a cluster ID as 32 hex digits, as Target and messages use it.
func ClusterText(id [16]byte) string { return hex.EncodeToString(id[:]) }

// SealValue encrypts a value to the public key of an execution.
func SealValue(executionKey []byte, t Target, value secret.Bytes) ([]byte, error) {
	sealed, err := hybrid.Seal(executionKey, t.Info(), value.Reveal())
	if err != nil {
		return nil, fmt.Errorf("seal %s/%s#%s for execution: %w", t.Vault, t.Path, t.Field, err)
	}
	return sealed, nil
}

// OpenValue decrypts the result of SealValue for the same target.
func OpenValue(key *hybrid.Key, t Target, sealed []byte) (secret.Bytes, error) {
	value, err := key.Open(sealed, t.Info())
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open %s/%s#%s@%d: %w", t.Vault, t.Path, t.Field, t.Version, err)
	}
	return value, nil
}
