package grant

import (
	"context"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/encryptedvar"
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
	home   string // vault of the workload, or of the pipeline that a user runs
}

// Prepare implements gate.Call.Prepare. It loads the data that Candidates needs: the caller's
// pipeline, and the secrets and vaults that the caller's policies may cover.
func (in *Injectable) Prepare(a *gate.Attempt) (err error) {
	if in.run, err = a.CallerRun(); err != nil {
		return err
	}
	if a.Caller.Principal.Kind == name.KindWorkload {
		set, err := a.Policies()
		if err != nil {
			return err
		}
		in.home = a.Caller.Principal.Vault()
		q, err := a.RequestOf(a.Caller, "", new(gate.OnVault(policy.Inject, in.home)))
		if err != nil {
			return err
		}
		in.scopes = set.Scopes(q)
	} else { // a user can inject secrets only by running a pipeline
		a.Subjects[0].Granted, in.home = in.run.Name != "", in.run.Pipeline.Vault
	}
	a.Entitled = in.run.Name != "" || in.scopes.Home || len(in.scopes.Vaults)+len(in.scopes.Secrets) > 0
	return nil
}

// Home returns the vault of the workload, or of the pipeline that a user runs.
func (in *Injectable) Home() string { return in.home }

// Shares returns the shares through which the caller might inject secrets of other vaults. Only the
// vaults that its pipeline or policies name count, and the attempt then depends on them. The result
// must not authorize anything.
func (in *Injectable) Shares(a *gate.Attempt) (shares []fsm.ShareName) {
	named := in.named()
	for _, vault := range slices.Sorted(maps.Keys(named)) {
		if vault == in.home {
			continue
		}
		a.DependOn(fsm.ObjVaultGrants(vault))
		for _, share := range a.Store.SharesBetween(vault, in.home) {
			wanted := slices.Contains(in.scopes.Vaults, vault) || slices.Contains(named[vault], share.Name)
			if share.Kind == fsm.ShareVault || share.Kind == fsm.ShareSecret && wanted {
				shares = append(shares, share)
			}
		}
	}
	return shares
}

// named has a key for each vault that the caller's pipeline or policies name. The values are the
// paths of the secrets that they name.
func (in *Injectable) named() map[string][]string {
	named := map[string][]string{}
	for _, vault := range in.scopes.Vaults {
		named[vault] = nil
	}
	if in.scopes.Home {
		named[in.home] = nil
	}
	for _, ref := range SecretReferences(in.run) {
		named[ref.Vault] = append(named[ref.Vault], ref.Path)
	}
	for _, secret := range in.scopes.Secrets {
		named[secret.Vault] = append(named[secret.Vault], secret.Path)
	}
	return named
}

// Unshared returns the references in the caller's pipeline that point to a resource which another
// vault has not shared with the caller's vault. If the shares change before the API call commits,
// the call is retried.
func (in *Injectable) Unshared(a *gate.Attempt) []string {
	return slices.DeleteFunc(References(&in.run.Pipeline), func(reference string) bool {
		return CheckShared(a, reference, in.home) == nil
	})
}

// Period returns an opaque text that changes when the mere passing of time may change which values
// the caller receives at cluster time `at` (Unix milliseconds): when a time condition in a policy
// changes its result, or when a key or a stored encrypted variable of the caller's pipeline expires.
// The text is the same until `next`, unless the stored state changes.
func (in *Injectable) Period(a *gate.Attempt, at int64) (period string, next int64, _ error) {
	set, err := a.Policies()
	if err != nil {
		return "", 0, err
	}
	next = math.MaxInt64
	if period = set.Period(a.Caller.Principal, time.UnixMilli(at)); period != "" {
		next = at
	}
	expires := func(end int64) {
		if at >= end {
			period += "expired;"
		} else {
			next = min(next, end)
		}
	}
	for _, key := range in.run.Pipeline.Keys {
		if key.Until != 0 {
			expires(key.Until)
		}
	}
	for _, v := range in.run.Pipeline.Variables {
		if encrypted, err := encryptedvar.Parse(string(v.Encrypted)); err == nil {
			expires(encrypted.Expires * 1000)
		}
	}
	return period, next, nil
}

// Candidates yields, in order, each secret that the caller might be allowed to inject, with the
// name of its vault. The `after` argument is a pagination cursor of the form VAULT/PATH. Iteration
// stops when ctx is done.
func (in *Injectable) Candidates(ctx context.Context, store *fsm.Store, after string) iter.Seq2[string, fsm.Secret] {
	named := in.named()
	whole := map[string]bool{in.home: in.scopes.Home || slices.Contains(in.scopes.Vaults, in.home)}
	for _, vault := range slices.Compact(slices.Sorted(slices.Values(in.scopes.Vaults))) {
		for _, share := range store.SharesBetween(vault, in.home) {
			whole[vault] = whole[vault] || share.Kind == fsm.ShareVault
			if share.Kind == fsm.ShareSecret {
				named[vault] = append(named[vault], share.Name)
			}
		}
	}
	page := func(vault, after string) (secrets []*fsm.Secret) {
		if whole[vault] {
			return store.Secrets(vault, "", after, 256)
		}
		for _, path := range slices.Compact(slices.Sorted(slices.Values(named[vault]))) {
			if secret, ok := store.Secret(vault, path); ok && path > after {
				secrets = append(secrets, &secret)
			}
		}
		return secrets
	}
	return func(yield func(string, fsm.Secret) bool) {
		first, path, _ := strings.Cut(after, "/")
		for _, vault := range slices.Sorted(maps.Keys(named)) {
			if vault < first {
				continue
			}
			if vault > first {
				path = ""
			}
			for secrets := page(vault, path); len(secrets) > 0; secrets = page(vault, path) {
				for _, secret := range secrets {
					if path = secret.Path; ctx.Err() != nil || !yield(vault, *secret) {
						return
					}
				}
			}
		}
	}
}
