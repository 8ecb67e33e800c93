package secret

import (
	"context"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// injectWhole serves a request for all fields of a secret. The agent sends such requests on behalf
// of HashiCorp Vault clients.
func (s *Service) injectWhole(
	ctx context.Context, req *hizov1.InjectRequest, do doFunc,
) (*hizov1.InjectResponse, error) {
	if len(req.GetRefs())+len(req.GetEncrypted()) > 0 || req.GetPipeline() || req.GetLifetimeSeconds() > 0 {
		return nil, apierror.Invalid("whole", "a request for a whole secret asks for nothing else: split the request")
	}
	if err := s.limits.CheckText("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	w := req.GetWhole()
	if w.GetDescribe() && w.GetPath() == "" {
		return s.grantedPaths(ctx, w.GetVault())
	}
	t, err := request.OnSecret(policy.Inject, w.GetVault(), w.GetPath())
	if err != nil {
		return nil, err
	}
	if w.GetDescribe() {
		return s.grantedVersions(ctx, t, w)
	}
	var refs []name.Reference
	var sender *hybrid.Sender
	res, err := do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(a *gate.Attempt) (err error) {
			refs, err = s.grantedFields(a, t, w)
			return err
		},
		Body: func(a *gate.Attempt) (_ fsm.Body, err error) {
			if sender, err = inject.NewSender(req.GetExecutionKey()); err != nil {
				return nil, err
			}
			reads := make([]fsm.Ref, len(refs))
			for i, ref := range refs {
				reads[i] = grant.Reference{Reference: ref}.StoredRef()
			}
			return grant.ReleaseBody(a.Store, fsm.Delivery{
				Injection: fsm.Injection{Refs: reads}, Consumer: req.GetConsumer(),
			}), nil
		},
	})
	if err != nil {
		return nil, err
	}
	return sealWhole(res, req, refs, sender)
}

// grantedFields returns the fields that the caller will receive, and sets them as the call's
// authorization subjects. A caller who may inject the whole secret receives all fields. Otherwise
// the caller receives only the fields that the caller's pipeline references.
func (s *Service) grantedFields(
	a *gate.Attempt, t gate.Subject, w *hizov1.InjectRequest_Whole,
) ([]name.Reference, error) {
	run, err := a.CallerRun()
	if err != nil {
		return nil, err
	}
	subject := func(ref name.Reference) gate.Subject {
		t := t
		if t.Ref, t.Detail = &ref, "field "+ref.Field; ref.Field == name.AllFields {
			t.Detail = "all fields"
		}
		run.MarkGranted(&t)
		return t
	}
	all := name.Reference{
		Resource: name.Resource{Vault: w.GetVault(), Path: w.GetPath()}, Field: name.AllFields,
		Version: uint64(w.GetVersion()),
	}
	var refs []name.Reference
	// First check that the secret is shared with the pipeline's vault. If it is not, skip the
	// lookup below, because the denial must not reveal the secret's current version.
	shared, err := a.IsShared(t.Resource, run.Pipeline.Vault)
	if err != nil {
		return nil, err
	}
	if shared && !s.gate.Allows(a, subject(all)) {
		head, _ := a.Store.Secret(all.Vault, all.Path)
		for _, ref := range grant.SecretReferences(run) {
			// A reference without a version means the current version, so it also matches a request
			// for the current version's number.
			fits := ref.Version == all.Version || ref.Version == 0 && w.GetVersion() == head.Current
			if ref.Resource == all.Resource && fits && !slices.Contains(refs, ref) {
				refs = append(refs, ref)
			}
		}
	}
	if refs == nil {
		refs = append(refs, all)
	}
	a.Subjects = nil
	for _, ref := range refs {
		a.Subjects = append(a.Subjects, subject(ref))
	}
	return refs, nil
}

// sealWhole encrypts the referenced fields to the client's per-execution key.
func sealWhole(
	res *gate.Result, req *hizov1.InjectRequest, refs []name.Reference, to *hybrid.Sender,
) (*hizov1.InjectResponse, error) {
	data, err := res.Released(len(refs))
	if err != nil {
		return nil, err
	}
	for _, d := range data {
		if asked := req.GetWhole().GetVersion(); asked != 0 && d.Ref.Version != asked {
			return nil, apierror.Conflict("version %d is no longer the current one: ask for the current version", asked)
		}
	}
	d := data[0]
	value, asJSON, err := res.DecryptTyped(d)
	if err != nil {
		return nil, err
	}
	defer envelope.WipeValue(value)
	whole := &hizov1.InjectResponse_Whole{
		Version: d.Ref.Version, CreatedUnix: d.Created / 1000, Sealed: map[string][]byte{},
	}
	whole.Metadata = loadMetadata(res.Store, d.Ref.Vault, d.Ref.Path)
	out := &hizov1.InjectResponse{
		ClusterId: inject.ClusterText(res.Cluster.ID), Principal: res.Caller.Name, Whole: whole,
		ResponseKey: to.EncryptedKey(),
	}
	for _, field := range slices.Sorted(maps.Keys(value)) {
		if !slices.ContainsFunc(refs, func(r name.Reference) bool {
			return r.Field == field || r.Field == name.AllFields
		}) {
			continue
		}
		whole.Sealed[field] = inject.SealValue(to, inject.Target{
			Cluster: out.ClusterId, Principal: out.Principal, Vault: d.Ref.Vault, Path: d.Ref.Path, Field: field,
			Version: d.Ref.Version,
		}, value[field])
		if slices.Contains(asJSON, field) {
			whole.JsonFields = append(whole.JsonFields, field)
		}
	}
	return out, nil
}

// grantedVersions returns a secret's versions and metadata. It requires only the watch permission,
// because a caller who can watch the secret already learns the same version information.
func (s *Service) grantedVersions(
	ctx context.Context, t gate.Subject, w *hizov1.InjectRequest_Whole,
) (*hizov1.InjectResponse, error) {
	t.Action, t.Fallback, t.Detail = policy.Watch, policy.Inject, "list of versions"
	call := &gate.Call{Prepare: func(a *gate.Attempt) error { return a.SetSubjects([]gate.Subject{t}) }}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.InjectResponse, error) {
		versions, err := versionsOf(res.Store, w.GetVault(), w.GetPath(), true)
		if err != nil {
			return nil, err
		}
		for _, v := range versions.GetItems() {
			v.By = ""
		}
		return &hizov1.InjectResponse{Whole: &hizov1.InjectResponse_Whole{Versions: versions}}, nil
	})
}

// grantedPaths lists the secrets in a vault that the caller's pipeline references.
func (s *Service) grantedPaths(ctx context.Context, vault string) (*hizov1.InjectResponse, error) {
	var paths []string
	call := &gate.Call{Prepare: func(a *gate.Attempt) error {
		run, err := a.CallerRun()
		if err != nil {
			return err
		}
		a.Subjects, paths = []gate.Subject{grant.OnOwnPipeline(a, run, auditquery.DetailNoValues)}, nil
		for _, ref := range grant.SecretReferences(run) {
			if ref.Vault != vault {
				continue
			}
			// Check that the secret is still shared, because a pipeline keeps its reference after
			// the share is removed.
			if shared, err := a.IsShared(policy.Secret(vault, ref.Path), run.Pipeline.Vault); err != nil {
				return err
			} else if _, exists := a.Store.Secret(vault, ref.Path); exists && shared {
				paths = append(paths, ref.Path)
			}
		}
		return nil
	}}
	return gate.Read(ctx, s.gate, call, func(*gate.Result) (*hizov1.InjectResponse, error) {
		slices.Sort(paths)
		return &hizov1.InjectResponse{Whole: &hizov1.InjectResponse_Whole{Paths: slices.Compact(paths)}}, nil
	})
}
