package grant

import (
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/sealedvalue"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// SealContext returns the encryption context that binds a sealed value to the given pipeline
// variable.
func SealContext(v gate.View, p *fsm.Pipeline, variable string) sealedvalue.Target {
	return sealedvalue.Target{Cluster: v.Cluster.ID, Vault: p.Vault, Pipeline: p.Name, Variable: variable}
}

// OpenedValue is a decrypted sealed value. It must not be released before its audit record has
// committed.
type OpenedValue struct {
	Sealed *sealedvalue.Sealed
	Digest []byte
	Value  secret.Bytes
	Old    bool // whether the value is encrypted to an older pipeline key
}

// OpenSealed decrypts the sealed value of a pipeline variable. It denies a value that has expired,
// was revoked, has a retired key, or was encrypted for another variable or pipeline. Call it in a
// gate.Call.Body, so that the denial is audited.
func OpenSealed(a *gate.Attempt, p *fsm.Pipeline, variable, text string) (*OpenedValue, error) {
	refuse := func(format string, args ...any) (*OpenedValue, error) {
		return nil, gate.Deny("variable %s: %s", variable, fmt.Sprintf(format, args...))
	}
	sealed, err := sealedvalue.Parse(text)
	if err != nil {
		return nil, apierror.Invalid(variable, "variable %s: %v", variable, err)
	}
	k, ok := p.Key(sealed.KeyID[:])
	if !ok {
		return refuse("the value was not encrypted to a key of the pipeline %s/%s: encrypt it for this pipeline (`hizo pipeline key %s/%s`)", p.Vault, p.Name, p.Vault, p.Name)
	}
	// The order of the reads matters, because Apply deletes a revocation when the sealed value
	// expires. Read the revocation first, then the time, then the marker left by a clock
	// correction.
	digest := sealed.Digest()
	revocation := fsm.ObjSealedValueRevocation(p.Vault, p.Name, digest[:])
	a.DependOn(revocation)
	revoked := a.Store.Index(revocation) != 0
	now := max(a.Now, a.Store.Time())
	mark := a.Store.KeyMark(p.Vault, p.Name, k.ID)
	if mark.Ended || k.Until != 0 && now >= k.Until {
		return refuse("the value was encrypted to the key %x, which expired at %s: encrypt it again (`hizo pipeline key %s/%s`)", k.ID, request.FormatTime(k.Until), p.Vault, p.Name)
	}
	if now >= sealed.Expires*1000 {
		return refuse("the encrypted variable has expired at %s: encrypt it again",
			request.FormatTime(sealed.Expires*1000))
	}
	if mark.Latest >= sealed.Expires*1000 {
		return refuse("the encrypted variable counts as expired, because cluster time had reached %s before it was set back: "+
			"encrypt it again with a later expiry, or to a new key (`hizo pipeline key %s/%s --rotate`)",
			request.FormatTime(mark.Latest), p.Vault, p.Name)
	}
	if sealed.Expires*1000 > a.Now+(sealedvalue.MaxLifetime+24*time.Hour).Milliseconds() { // allow one day of clock skew
		return refuse("the encrypted variable expires in more than %d days: encrypt it again with an earlier expiry",
			int(sealedvalue.MaxLifetime/(24*time.Hour)))
	}
	if revoked {
		return refuse("the encrypted variable was revoked: encrypt a new one")
	}
	key, err := PipelineKey(a.View, p, &k)
	if err != nil {
		return nil, err
	}
	value, err := sealed.Open(key, SealContext(a.View, p, variable))
	switch {
	case errors.Is(err, sealedvalue.ErrOpen):
		return refuse("%v", err)
	case err != nil:
		return nil, err
	}
	return &OpenedValue{Sealed: sealed, Digest: digest[:], Value: value, Old: k.Until != 0}, nil
}

// PipelineKey derives a key pair of a pipeline.
func PipelineKey(v gate.View, p *fsm.Pipeline, k *fsm.PipelineKey) (*hybrid.Key, error) {
	key, err := v.Keys.PipelineKey(k.Generation, p.Vault, p.Name, k.Salt)
	if err != nil {
		return nil, err
	}
	if id := sealedvalue.KeyID(key.Public()); string(id[:]) != string(k.ID) {
		return nil, fmt.Errorf("the key %x of the pipeline %s/%s was changed outside the cluster", k.ID,
			p.Vault, p.Name)
	}
	return key, nil
}
