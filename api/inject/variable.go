package inject

import (
	"fmt"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const variableDomain = "hizo/inject/variable/v1"

// VariableTarget is like Target, for a variable of a pipeline.
type VariableTarget struct {
	Cluster   string // cluster ID as 32 hex digits
	Principal string // recipient, such as "workload/train"
	Pipeline  string // VAULT/NAME, such as "ml/train"
	Variable  string
	Source    string // a reference, or "sha256:" and the digest of an encrypted variable
	Version   uint32 // version of the secret, if Source is a reference
}

// Info returns the associated data that binds a ciphertext to t.
func (t VariableTarget) Info() []byte {
	b := aad.AppendString(nil, variableDomain)
	b = aad.AppendString(b, t.Cluster)
	b = aad.AppendString(b, t.Principal)
	b = aad.AppendString(b, t.Pipeline)
	b = aad.AppendString(b, t.Variable)
	b = aad.AppendString(b, t.Source)
	return aad.AppendUint32(b, t.Version)
}

// SealVariable encrypts the value of a variable for a response.
func SealVariable(to *hybrid.Sender, t VariableTarget, value secret.Bytes) []byte {
	return to.Seal(value.Reveal(), t.Info())
}

// OpenVariable decrypts the result of SealVariable for the same target.
func OpenVariable(from *hybrid.Receiver, t VariableTarget, sealed []byte) (secret.Bytes, error) {
	value, err := from.Open(sealed, t.Info())
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open the variable %s of %s: %w", t.Variable, t.Pipeline, err)
	}
	return value, nil
}
