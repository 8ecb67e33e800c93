package secret

import (
	"context"
	"crypto/subtle"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// maxCompared is the maximum number of versions per Fields call, so that all their field names fit
// in one message.
const maxCompared = 8

// Fields returns the field names of the given secret versions. It can also compare the field values
// across versions. That requires the reveal permission, because a caller could use a comparison to
// confirm a guessed value.
func (s *Service) Fields(ctx context.Context, req *hizov1.FieldsRequest) (*hizov1.FieldsResponse, error) {
	if n := len(req.GetRefs()); n == 0 || n > maxCompared {
		return nil, apierror.Invalid("refs", "name one secret at least and %d at most", maxCompared)
	}
	action, detail := policy.Versions, "names of the fields"
	if req.GetCompare() {
		action, detail = policy.Reveal, auditquery.DetailCompared
	}
	var refs []fsm.Ref
	call := &gate.Call{Detail: detail, Body: func(a *gate.Attempt) (fsm.Body, error) {
		// the state machine checks this too, but does not say which secret is missing
		for _, ref := range refs {
			if _, ok := a.Store.Secret(ref.Vault, ref.Path); !ok {
				return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "secret "+ref.Vault+"/"+ref.Path)
			}
		}
		return &fsm.ReadVersions{Refs: refs}, nil
	}}
	for _, ref := range req.GetRefs() {
		t, err := request.OnSecret(action, ref.GetVault(), ref.GetPath())
		if err != nil {
			return nil, err
		}
		call.Subjects = append(call.Subjects, t)
		refs = append(refs, fsm.Ref{Vault: ref.GetVault(), Path: ref.GetPath(), Version: ref.GetVersion()})
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	data, err := res.Released(len(refs))
	if err != nil {
		return nil, err
	}
	out := &hizov1.FieldsResponse{}
	values := make([]map[string]secret.Bytes, len(data))
	dates, due := map[string]fsm.FieldDates{}, map[string]fsm.Due{}
	for i, d := range data {
		if values[i], err = res.Decrypt(d); err != nil {
			return nil, err
		}
		defer envelope.WipeValue(values[i])
		out.Versions = append(out.Versions, d.Ref.Version)
		for field, at := range res.Store.FieldDates(d.Ref, envelope.FieldNames(values[i])) {
			dates[field], due[field] = at, res.Store.Due(d.Ref.Vault, d.Ref.Path, at, res.Time)
		}
	}
	for _, field := range slices.Sorted(maps.Keys(dates)) {
		out.Fields = append(out.Fields, &hizov1.FieldsResponse_Field{
			Name: field, Groups: groupsOf(field, values, req.GetCompare()),
			ChangedUnix: dates[field].Changed / 1000, ExpiresUnix: dates[field].Expires / 1000, Due: string(due[field]),
		})
	}
	return out, nil
}

// groupsOf assigns a group number to each secret version in `values`. Versions that lack the field
// get 0, and versions that have it get a positive number. If `compare` is false, that number is
// always 1. If `compare` is true, two versions get the same number only if their values of the
// field are equal.
func groupsOf(field string, values []map[string]secret.Bytes, compare bool) []uint32 {
	groups := make([]uint32, len(values))
	var seen []secret.Bytes
	for i, value := range values {
		b, ok := value[field]
		if !ok {
			continue
		}
		n := slices.IndexFunc(seen, func(other secret.Bytes) bool {
			return !compare || subtle.ConstantTimeCompare(b.Reveal(), other.Reveal()) == 1
		})
		if n < 0 {
			n, seen = len(seen), append(seen, b)
		}
		groups[i] = uint32(n + 1)
	}
	return groups
}
