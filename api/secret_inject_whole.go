package api

import (
	"context"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// injectWhole answers a caller that names a secret and no fields, as the clients of Vault do at the agent.
func (s *secretService) injectWhole(ctx context.Context, req *hizov1.InjectRequest) (*hizov1.InjectResponse, error) {
	if len(req.GetRefs())+len(req.GetSealed()) > 0 || req.GetPipeline() || req.GetLifetimeSeconds() > 0 {
		return nil, apierror.Invalid("whole", "a request for a whole secret asks for nothing else: split the request")
	}
	if err := s.limits.text("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	w := req.GetWhole()
	if w.GetDescribe() && w.GetPath() == "" {
		return s.grantedPaths(ctx, w.GetVault())
	}
	t, err := onSecret(policy.Inject, w.GetVault(), w.GetPath())
	if err != nil {
		return nil, err
	}
	if w.GetDescribe() {
		return s.grantedVersions(ctx, t, w)
	}
	var refs []name.Reference
	a, err := s.gate.Do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(r *gate.Round) (err error) {
			refs, err = s.grantedFields(r, t, w)
			return err
		},
		Body: func(r *gate.Round) (fsm.Body, error) {
			if err := hybrid.CheckPublic(req.GetExecutionKey()); err != nil {
				return nil, err
			}
			reads := make([]fsm.Ref, len(refs))
			for i, ref := range refs {
				reads[i] = reference{Reference: ref}.read()
			}
			return releaseBody(r.Store, fsm.Delivery{Injection: fsm.Injection{Refs: reads}, Consumer: req.GetConsumer()}), nil
		},
	})
	if err != nil {
		return nil, err
	}
	return sealWhole(a, req, refs)
}

// grantedFields sets the subjects of a round: all fields if the caller may have them, and otherwise those that its pipeline names.
func (s *secretService) grantedFields(r *gate.Round, t gate.Subject, w *hizov1.InjectRequest_Whole) ([]name.Reference, error) {
	run, err := r.CallerRun()
	if err != nil {
		return nil, err
	}
	subject := func(ref name.Reference) gate.Subject {
		t := t
		if t.Ref, t.Detail = &ref, "field "+ref.Field; ref.Field == name.AllFields {
			t.Detail = "all fields"
		}
		run.Mark(&t)
		return t
	}
	all := name.Reference{Resource: name.Resource{Vault: w.GetVault(), Path: w.GetPath()}, Field: name.AllFields, Version: uint64(w.GetVersion())}
	var refs []name.Reference
	if !s.gate.Allows(r, subject(all)) {
		head, _ := r.Store.Secret(all.Vault, all.Path)
		for _, ref := range grantsOf(run) {
			// A grant of the current version also holds for a caller who names that version by its number.
			fits := ref.Version == all.Version || ref.Version == 0 && w.GetVersion() == head.Current
			if ref.Resource == all.Resource && fits && !slices.Contains(refs, ref) {
				refs = append(refs, ref)
			}
		}
	}
	if refs == nil {
		refs = append(refs, all)
	}
	r.Subjects = nil
	for _, ref := range refs {
		r.Subjects = append(r.Subjects, subject(ref))
	}
	return refs, nil
}

// grantsOf returns a pipeline's references to secrets, without those to leases.
func grantsOf(run *gate.Run) (refs []name.Reference) {
	for _, text := range referencesOf(&run.Pipeline) {
		if ref, err := name.ParseGrant(text); err == nil {
			refs = append(refs, ref)
		}
	}
	return refs
}

// sealWhole encrypts the fields that refs name to the key of the execution.
func sealWhole(a *gate.Answer, req *hizov1.InjectRequest, refs []name.Reference) (*hizov1.InjectResponse, error) {
	data, err := a.Released(len(refs))
	if err != nil {
		return nil, err
	}
	for _, d := range data {
		if asked := req.GetWhole().GetVersion(); asked != 0 && d.Ref.Version != asked {
			return nil, apierror.Conflict("version %d is no longer the current one: ask for the current version", asked)
		}
	}
	d := data[0]
	value, asJSON, err := a.DecryptTyped(d)
	if err != nil {
		return nil, err
	}
	defer envelope.WipeValue(value)
	whole := &hizov1.InjectResponse_Whole{Version: d.Ref.Version, CreatedUnix: d.Created / 1000, Sealed: map[string][]byte{}}
	whole.Metadata = customOf(a.Store, d.Ref.Vault, d.Ref.Path)
	out := &hizov1.InjectResponse{ClusterId: inject.ClusterText(a.Cluster.ID), Principal: a.Caller.Name, Whole: whole}
	for _, field := range slices.Sorted(maps.Keys(value)) {
		if !slices.ContainsFunc(refs, func(r name.Reference) bool { return r.Field == field || r.Field == name.AllFields }) {
			continue
		}
		whole.Sealed[field], err = inject.SealValue(req.GetExecutionKey(), inject.Target{
			Cluster: out.ClusterId, Principal: out.Principal, Vault: d.Ref.Vault, Path: d.Ref.Path, Field: field, Version: d.Ref.Version,
		}, value[field])
		if err != nil {
			return nil, err
		}
		if slices.Contains(asJSON, field) {
			whole.JsonFields = append(whole.JsonFields, field)
		}
	}
	return out, nil
}

// grantedVersions tells what a watch of the secret would have told, and its metadata. It needs the same right.
func (s *secretService) grantedVersions(ctx context.Context, t gate.Subject, w *hizov1.InjectRequest_Whole) (*hizov1.InjectResponse, error) {
	t.Action, t.Fallback, t.Detail = policy.Watch, policy.Inject, "list of versions"
	call := &gate.Call{Prepare: func(r *gate.Round) error { return r.SetSubjects([]gate.Subject{t}) }}
	return gate.Read(ctx, s.gate, call, func(a *gate.Answer) (*hizov1.InjectResponse, error) {
		versions, err := versionsOf(a.Store, w.GetVault(), w.GetPath(), true)
		if err != nil {
			return nil, err
		}
		for _, v := range versions.GetItems() {
			v.By = ""
		}
		return &hizov1.InjectResponse{Whole: &hizov1.InjectResponse_Whole{Versions: versions}}, nil
	})
}

// grantedPaths names the secrets of a vault to which the caller's pipeline refers.
func (s *secretService) grantedPaths(ctx context.Context, vault string) (*hizov1.InjectResponse, error) {
	in := &injection{}
	call := &gate.Call{Prepare: func(r *gate.Round) (err error) {
		if in.Run, err = r.CallerRun(); err == nil {
			r.Subjects = []gate.Subject{onOwn(r, in.Run, detailNoValues)}
		}
		return err
	}}
	return gate.Read(ctx, s.gate, call, func(a *gate.Answer) (*hizov1.InjectResponse, error) {
		var paths []string
		for _, ref := range grantsOf(in.Run) {
			if _, exists := a.Store.Secret(ref.Vault, ref.Path); exists && ref.Vault == vault {
				paths = append(paths, ref.Path)
			}
		}
		slices.Sort(paths)
		return &hizov1.InjectResponse{Whole: &hizov1.InjectResponse_Whole{Paths: slices.Compact(paths)}}, nil
	})
}
