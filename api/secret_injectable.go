package api

import (
	"context"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// ListInjectable names the secrets that the caller may have injected. A secret that it may not have leaves no trace in the answer.
func (s *secretService) ListInjectable(ctx context.Context, req *hizov1.ListInjectableRequest) (*hizov1.ListInjectableResponse, error) {
	limit, err := s.limits.page(req.GetLimit())
	if err != nil {
		return nil, err
	}
	if len(req.GetAfter()) > fsm.MaxName {
		return nil, apierror.Invalid("after", "this is not the field \"next\" of an earlier page")
	}
	var in injectable
	call := &gate.Call{Self: policy.Watch, Detail: "list of injectable secrets", Prepare: in.prepare}
	return gate.Read(ctx, s.gate, call, func(a *gate.Answer) (*hizov1.ListInjectableResponse, error) {
		r, err := s.gate.Recheck(ctx, a, call)
		if err != nil {
			return nil, err
		}
		out, room, last := &hizov1.ListInjectableResponse{}, s.limits.room(limit), ""
		for vault, secret := range in.candidates(ctx, r.Store, req.GetAfter()) {
			may, err := mayInject(r, vault, secret.Path)
			if err != nil {
				return nil, err
			}
			if !may || secret.Current == 0 {
				continue
			}
			item := &hizov1.ListInjectableResponse_Secret{Vault: vault, Path: secret.Path, Version: secret.Current}
			if !room.take(proto.Size(item)) {
				out.Next = last
				break
			}
			out.Secrets, last = append(out.Secrets, item), vault+"/"+secret.Path
		}
		return out, ctx.Err()
	})
}

func mayInject(r *gate.Round, vault, path string) (bool, error) {
	return r.Allows(gate.Subject{Action: policy.Inject, Resource: policy.Secret(vault, path), Name: vault + "/" + path})
}

// injectable says where the secrets can be that a caller may have injected. So most callers cost no decision about other secrets.
type injectable struct {
	run    *gate.Run
	scopes policy.Scopes
}

// prepare is for a call whose subject is the caller itself.
func (in *injectable) prepare(r *gate.Round) (err error) {
	if in.run, err = r.CallerRun(); err != nil {
		return err
	}
	if r.Caller.Principal.Kind == name.KindWorkload {
		set, err := r.Policies()
		if err != nil {
			return err
		}
		in.scopes = set.Scopes(policy.Request{Principal: r.Caller.Principal, Roles: r.Caller.Roles, Action: policy.Inject})
	} else { // a person has values injected only as a pipeline
		r.Subjects[0].Granted = in.run.Name != ""
	}
	r.Entitled = in.run.Name != "" || in.scopes.All || len(in.scopes.Vaults)+len(in.scopes.Secrets) > 0
	return nil
}

// candidates yields vaults and their secrets in order, beginning after VAULT/PATH, until ctx ends.
func (in *injectable) candidates(ctx context.Context, store *fsm.Store, after string) iter.Seq2[string, fsm.Secret] {
	named := map[string][]string{} // paths by vault
	for _, ref := range grantsOf(in.run) {
		named[ref.Vault] = append(named[ref.Vault], ref.Path)
	}
	for _, secret := range in.scopes.Secrets {
		named[secret.Vault] = append(named[secret.Vault], secret.Path)
	}
	page := func(vault, after string) (secrets []fsm.Secret) {
		if in.scopes.All || slices.Contains(in.scopes.Vaults, vault) {
			return store.Secrets(vault, "", after, 256)
		}
		for _, path := range slices.Compact(slices.Sorted(slices.Values(named[vault]))) {
			if secret, ok := store.Secret(vault, path); ok && path > after {
				secrets = append(secrets, secret)
			}
		}
		return secrets
	}
	return func(yield func(string, fsm.Secret) bool) {
		first, path, _ := strings.Cut(after, "/")
		for _, vault := range store.Vaults() {
			if vault.Name < first {
				continue
			}
			if vault.Name > first {
				path = ""
			}
			for secrets := page(vault.Name, path); len(secrets) > 0; secrets = page(vault.Name, path) {
				for _, secret := range secrets {
					if path = secret.Path; ctx.Err() != nil || !yield(vault.Name, secret) {
						return
					}
				}
			}
		}
	}
}
