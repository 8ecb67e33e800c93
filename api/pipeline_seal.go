package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/seal"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Reseal opens sealed values within the cluster, and seals them to the newest key of their pipeline. Nobody learns a value by that:
// its variable and its expiry stay the same, and Reseal refuses a value that would not open for a run. So a PipelineOwner may do
// it. Each value has an audit record.
func (s *pipelineService) Reseal(ctx context.Context, req *hizov1.ResealRequest) (*hizov1.ResealResponse, error) {
	re, err := s.resealing(req)
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Prepare: re.prepare, Body: re.body,
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.ResealResponse{Items: re.out}, nil
}

// resealing is one call of Reseal.
type resealing struct {
	*pipelineService
	named  name.PipelineName // empty: by key id
	items  []*hizov1.ResealRequest_Item
	sealed []*seal.Sealed

	// Of one round.
	pipeline fsm.Pipeline
	exists   bool
	out      []*hizov1.ResealResponse_Item
}

func (s *pipelineService) resealing(req *hizov1.ResealRequest) (*resealing, error) {
	re := &resealing{pipelineService: s, items: req.GetItems()}
	if req.GetVault() != "" || req.GetName() != "" {
		var err error
		if re.named, err = pipelineName(req.GetVault(), req.GetName()); err != nil {
			return nil, err
		}
	}
	if n := len(re.items); n == 0 || n > s.limits.Refs {
		return nil, apierror.Invalid("items", "from 1 to %d sealed values at a time", s.limits.Refs)
	}
	for _, item := range re.items {
		if _, err := name.Variable(item.GetVariable()); err != nil {
			return nil, err
		}
		sealed, err := seal.Parse(item.GetSeal())
		if err != nil {
			return nil, apierror.Invalid(item.GetVariable(), "variable %s: %v", item.GetVariable(), err)
		}
		re.sealed = append(re.sealed, sealed)
	}
	return re, nil
}

// prepare finds the pipeline. If the request names none, it looks for the pipeline that has the key, but only for callers who may
// see all pipelines.
func (re *resealing) prepare(r *gate.Round) error {
	where := re.named
	if where == (name.PipelineName{}) && (slices.Contains(r.Caller.Roles, policy.PipelineOwner) || slices.Contains(r.Caller.Roles, policy.SecurityEngineer)) {
		for _, p := range r.Store.Pipelines("", "", math.MaxInt) {
			if _, ok := p.Key(re.sealed[0].KeyID[:]); ok {
				where = name.PipelineName{Vault: p.Vault, Name: p.Name}
				break
			}
		}
	}
	re.exists = false
	if where != (name.PipelineName{}) {
		var err error
		if re.pipeline, re.exists, err = r.FindPipeline(where); err != nil {
			return err
		}
	}
	r.Subjects = nil
	for _, item := range re.items {
		digest := sha256.Sum256([]byte(item.GetSeal()))
		t := onPipeline(policy.PipelineReseal, where, "variable "+item.GetVariable()+" "+sealSource(digest[:]))
		if !re.exists {
			t.Resource, t.Name = policy.System(), ""
			if re.named != (name.PipelineName{}) {
				t.Name = re.named.String()
			}
		}
		r.Subjects = append(r.Subjects, t)
	}
	return nil
}

func (re *resealing) body(r *gate.Round) (fsm.Body, error) {
	p := &re.pipeline
	switch {
	case !re.exists && re.named != (name.PipelineName{}):
		return nil, noPipeline(re.named)
	case !re.exists:
		return nil, apierror.NotFound("no pipeline of this cluster has the key %x: seal the value anew", re.sealed[0].KeyID)
	}
	current := &p.Keys[len(p.Keys)-1]
	pair, err := pipelineKey(r.View, p, current)
	if err != nil {
		return nil, err
	}
	re.out = nil
	body := &fsm.Injection{Vault: p.Vault, Pipeline: p.Name}
	for i, item := range re.items {
		o, err := openSealed(r, p, item.GetVariable(), item.GetSeal())
		if err != nil {
			return nil, gate.ForSubject(err, i)
		}
		out := &hizov1.ResealResponse_Item{
			Seal: item.GetSeal(), Unchanged: !o.old, Pipeline: p.Vault + "/" + p.Name,
			KeyId: hex.EncodeToString(current.ID), ExpiresUnix: re.sealed[i].Expires,
		}
		if o.old {
			again, err := seal.New(pair.Public(), sealPlace(r.View, p, item.GetVariable()), re.sealed[i].Expires, o.value)
			if err != nil {
				o.value.Wipe()
				return nil, err
			}
			out.Seal = again.Text()
		}
		o.value.Wipe()
		re.out = append(re.out, out)
		body.SealedValues = append(body.SealedValues, o.digest)
	}
	return body, nil
}

// RevokeSeal revokes one sealed value. It does not open any more.
func (s *pipelineService) RevokeSeal(ctx context.Context, req *hizov1.RevokeSealRequest) (*hizov1.RevokeSealResponse, error) {
	p, err := pipelineName(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	digest, expires := req.GetDigest(), int64(0)
	switch {
	case (req.GetSeal() == "") == (len(digest) == 0):
		return nil, apierror.Invalid("seal", "give the sealed value or its digest")
	case req.GetSeal() != "":
		sealed, err := seal.Parse(req.GetSeal())
		if err != nil {
			return nil, apierror.Invalid("seal", "%v", err)
		}
		sum := sealed.Digest()
		digest, expires = sum[:], sealed.Expires
	case len(digest) != sha256.Size:
		return nil, apierror.Invalid("digest", "a digest is the SHA-256 of the sealed value's text: 64 hex digits")
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{onPipeline(policy.PipelineRevokeSeal, p, sealSource(digest))},
		Body: func(r *gate.Round) (fsm.Body, error) {
			if expires != 0 && expires*1000 <= r.Now {
				return nil, apierror.Newf(hizov1.ReasonExpired, "the sealed value has expired at %s and opens no more: there is nothing to revoke", day(expires*1000))
			}
			if _, ok := r.Store.Pipeline(p.Vault, p.Name); !ok {
				return nil, noPipeline(p)
			}
			body := fsm.SealedValueRevocation{Vault: p.Vault, Pipeline: p.Name, Digest: digest, By: r.Caller.Name, Expires: expires * 1000}
			var err error
			body.MAC, err = r.MAC(body)
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RevokeSealResponse{Digest: digest, ExpiresUnix: expires}, nil
}

// opened is a sealed value that opened. It must not leave before its record has committed.
type opened struct {
	sealed *seal.Sealed
	digest []byte
	value  secret.Bytes
	old    bool // its key is no longer the current one
}

// openSealed opens the sealed value of a pipeline's variable. It refuses a value whose key or own time is over, that was revoked, or
// that was sealed for another place. Such refusals are denials, and the audit log shows them as denials. Call it in the body of a
// call.
func openSealed(r *gate.Round, p *fsm.Pipeline, variable, text string) (*opened, error) {
	refuse := func(format string, args ...any) (*opened, error) {
		return nil, gate.Deny("variable %s: %s", variable, fmt.Sprintf(format, args...))
	}
	sealed, err := seal.Parse(text)
	if err != nil {
		return nil, apierror.Invalid(variable, "variable %s: %v", variable, err)
	}
	k, ok := p.Key(sealed.KeyID[:])
	if !ok {
		return refuse("the value was not sealed to a key of the pipeline %s/%s: seal it for this pipeline (`hizo pipeline key %s/%s`)", p.Vault, p.Name, p.Vault, p.Name)
	}
	// Apply drops a revocation when its value expires. So the revocation is read first, then the time, then the mark of a correction.
	digest := sealed.Digest()
	revocation := fsm.ObjSealedValueRevocation(p.Vault, p.Name, digest[:])
	r.DependOn(revocation)
	revoked := r.Store.Index(revocation) != 0
	now := max(r.Now, r.Store.Time())
	mark := r.Store.KeyMark(p.Vault, p.Name, k.ID)
	if mark.Ended || k.Until != 0 && now >= k.Until {
		return refuse("the value was sealed to the key %x, which opens nothing since %s: seal it anew (`hizo pipeline key %s/%s`)", k.ID, day(k.Until), p.Vault, p.Name)
	}
	if now >= sealed.Expires*1000 {
		return refuse("the sealed value has expired at %s: seal it anew", day(sealed.Expires*1000))
	}
	if mark.Latest >= sealed.Expires*1000 {
		return refuse("the sealed value counts as expired, because cluster time had reached %s before it was set back: "+
			"seal it anew with a later expiry, or to a new key (`hizo pipeline key %s/%s --rotate`)", day(mark.Latest), p.Vault, p.Name)
	}
	if sealed.Expires*1000 > r.Now+(seal.MaxLifetime+24*time.Hour).Milliseconds() { // a day for clocks that differ
		return refuse("the sealed value expires in more than %d days: seal it anew with an earlier expiry", int(seal.MaxLifetime/(24*time.Hour)))
	}
	if revoked {
		return refuse("the sealed value was revoked: seal a new one")
	}
	key, err := pipelineKey(r.View, p, &k)
	if err != nil {
		return nil, err
	}
	value, err := sealed.Open(key, sealPlace(r.View, p, variable))
	switch {
	case errors.Is(err, seal.ErrOpen):
		return refuse("%v", err)
	case err != nil:
		return nil, err
	}
	return &opened{sealed: sealed, digest: digest[:], value: value, old: k.Until != 0}, nil
}

// pipelineKey derives a key pair of a pipeline.
func pipelineKey(v gate.View, p *fsm.Pipeline, k *fsm.PipelineKey) (*hybrid.Key, error) {
	key, err := v.Keys.PipelineKey(k.Generation, p.Vault, p.Name, k.Salt)
	if err != nil {
		return nil, err
	}
	if id := seal.KeyID(key.Public()); string(id[:]) != string(k.ID) {
		return nil, fmt.Errorf("the key %x of the pipeline %s/%s was changed outside the cluster", k.ID, p.Vault, p.Name)
	}
	return key, nil
}

func day(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// sealSource names a sealed value in records and answers.
func sealSource(digest []byte) string { return "seal:" + hex.EncodeToString(digest) }
