package grant

import (
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// EncryptionContext returns the context that binds a ciphertext to one variable of pipeline p, so
// that the ciphertext cannot be used for another variable or pipeline.
func EncryptionContext(v gate.View, p *fsm.Pipeline, variable string) encryptedvar.Target {
	return encryptedvar.Target{Cluster: v.Cluster.ID, Vault: p.Vault, Pipeline: p.Name, Variable: variable}
}

// OpenedValue is an encrypted variable after decryption. It must not be sent to the caller before
// its audit record has committed.
type OpenedValue struct {
	Encrypted *encryptedvar.Variable
	Value     secret.Bytes
	Old       bool // whether the value is encrypted to an older pipeline key
}

// ID returns the ID of the encrypted variable. The state machine uses the ID to check whether the
// variable was revoked.
func (o *OpenedValue) ID() []byte {
	id := o.Encrypted.ID()
	return id[:]
}

// OpenEncrypted decrypts the ciphertext of a pipeline variable. It denies the call if the value has
// expired, was revoked, uses a retired key, or was encrypted for another variable or pipeline. Call
// it in a gate.Call.Body, so that the denial is audited.
func OpenEncrypted(a *gate.Attempt, p *fsm.Pipeline, variable, text string) (*OpenedValue, error) {
	reject := func(format string, args ...any) (*OpenedValue, error) {
		return nil, gate.Deny("variable %s: %s", variable, fmt.Sprintf(format, args...))
	}
	encrypted, err := encryptedvar.Parse(text)
	if err != nil {
		return nil, apierror.Invalid(variable, "variable %s: %v", variable, err)
	}
	k, ok := p.Key(encrypted.KeyID[:])
	if !ok {
		return reject("the value was not encrypted to a key of the pipeline %s/%s: encrypt it for this pipeline (`hizo pipeline key %s/%s`)",
			p.Vault, p.Name, p.Vault, p.Name)
	}
	// The order of these reads matters. A revocation record is deleted when its variable expires.
	// Reading the revocation before the time ensures that a revoked variable appears as either
	// revoked or expired.
	//
	// Read Store.KeyMark last. If cluster time is set back, the KeyMark records what had already
	// expired, so that it stays expired.
	id := encrypted.ID()
	revocation := fsm.ObjEncryptedVariableRevocation(p.Vault, p.Name, id[:])
	a.DependOn(revocation)
	revoked := a.Store.Index(revocation) != 0
	now := max(a.Now, a.Store.Time())
	mark := a.Store.KeyMark(p.Vault, p.Name, k.ID)
	if mark.Ended || k.Until != 0 && now >= k.Until {
		return reject("the value was encrypted to the key %x, which expired at %s: encrypt it again (`hizo pipeline key %s/%s`)",
			k.ID, request.FormatTime(k.Until), p.Vault, p.Name)
	}
	if now >= encrypted.Expires*1000 {
		return reject("the encrypted variable has expired at %s: encrypt it again",
			request.FormatTime(encrypted.Expires*1000))
	}
	if mark.Latest >= encrypted.Expires*1000 {
		return reject("the encrypted variable counts as expired, because cluster time had reached %s before it was "+
			"set back: encrypt it again with a later expiry, or to a new key (`hizo pipeline key %s/%s --rotate`)",
			request.FormatTime(mark.Latest), p.Vault, p.Name)
	}
	// Allow one day of clock skew.
	if encrypted.Expires*1000 > a.Now+(encryptedvar.MaxLifetime+24*time.Hour).Milliseconds() {
		return reject("the encrypted variable expires in more than %d days: encrypt it again with an earlier expiry",
			int(encryptedvar.MaxLifetime/(24*time.Hour)))
	}
	if revoked {
		return reject("the encrypted variable was revoked: encrypt a new one")
	}
	key, err := PipelineKey(a.View, p, &k)
	if err != nil {
		return nil, err
	}
	value, err := encrypted.Open(key, EncryptionContext(a.View, p, variable))
	switch {
	case errors.Is(err, encryptedvar.ErrOpen):
		return reject("%v", err)
	case err != nil:
		return nil, err
	}
	return &OpenedValue{Encrypted: encrypted, Value: value, Old: k.Until != 0}, nil
}

// PipelineKey derives a key pair of a pipeline.
func PipelineKey(v gate.View, p *fsm.Pipeline, k *fsm.PipelineKey) (*hybrid.Key, error) {
	key, err := v.Keys.PipelineKey(k.Generation, p.Vault, p.Name, k.Salt)
	if err != nil {
		return nil, err
	}
	if id := encryptedvar.KeyID(key.Public()); string(id[:]) != string(k.ID) {
		return nil, fmt.Errorf("the key %x of the pipeline %s/%s was changed outside the cluster", k.ID,
			p.Vault, p.Name)
	}
	return key, nil
}
