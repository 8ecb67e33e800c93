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

// Info returns the HPKE info that binds a ciphertext to t.
func (t VariableTarget) Info() []byte {
	b := aad.AppendString(nil, variableDomain)
	b = aad.AppendString(b, t.Cluster)
	b = aad.AppendString(b, t.Principal)
	b = aad.AppendString(b, t.Pipeline)
	b = aad.AppendString(b, t.Variable)
	b = aad.AppendString(b, t.Source)
	return aad.AppendUint32(b, t.Version)
}

// SealVariable encrypts the value of a variable to the public key of an execution.
func SealVariable(executionKey []byte, t VariableTarget, value secret.Bytes) ([]byte, error) {
	sealed, err := hybrid.Seal(executionKey, t.Info(), value.Reveal())
	if err != nil {
		return nil, fmt.Errorf("seal %s for execution: %w", t.Variable, err)
	}
	return sealed, nil
}

// OpenVariable decrypts the result of SealVariable for the same target.
func OpenVariable(key *hybrid.Key, t VariableTarget, sealed []byte) (secret.Bytes, error) {
	value, err := key.Open(sealed, t.Info())
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("open the variable %s of %s: %w", t.Variable, t.Pipeline, err)
	}
	return value, nil
}
