package grant

import (
	"context"
	"iter"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// MayInject reports whether the policies allow the caller to inject a secret.
func MayInject(a *gate.Attempt, vault, path string) (bool, error) {
	return a.Allows(gate.Subject{Action: policy.Inject, Resource: policy.Secret(vault, path), Name: vault + "/" + path})
}

// Injectable narrows down the secrets that a caller might be allowed to inject, so that the
// policies need not be evaluated for every secret.
type Injectable struct {
	run    *gate.Run
	scopes policy.Scopes
}

// Prepare implements gate.Call.Prepare. It loads the caller's pipeline and the scopes of the
// caller's policies, which Candidates needs.
func (in *Injectable) Prepare(a *gate.Attempt) (err error) {
	if in.run, err = a.CallerRun(); err != nil {
		return err
	}
	if a.Caller.Principal.Kind == name.KindWorkload {
		set, err := a.Policies()
		if err != nil {
			return err
		}
		in.scopes = set.Scopes(policy.Request{
			Principal: a.Caller.Principal, Roles: a.Caller.Roles, Action: policy.Inject,
		})
	} else { // a user can inject secrets only by running a pipeline
		a.Subjects[0].Granted = in.run.Name != ""
	}
	a.Entitled = in.run.Name != "" || in.scopes.All || len(in.scopes.Vaults)+len(in.scopes.Secrets) > 0
	return nil
}

// Candidates yields, in order, each secret that the caller might be allowed to inject, with the
// name of its vault. The `after` argument is a pagination cursor of the form VAULT/PATH. Iteration
// stops when ctx is done.
func (in *Injectable) Candidates(ctx context.Context, store *fsm.Store, after string) iter.Seq2[string, fsm.Secret] {
	named := map[string][]string{} // secret paths, keyed by vault
	for _, ref := range SecretReferences(in.run) {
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
