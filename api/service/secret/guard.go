package secret

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// This file restricts callers who may change a secret but not reveal it, such as Writers. Without
// these checks, such callers could use a change to gain access to secret values. The checks never
// depend on a stored value.

// guard holds the restrictions on one attempt to change a secret.
type guard struct {
	a      *gate.Attempt
	secret name.Resource
	active bool // the caller is not allowed to reveal the secret
}

// change runs a call that modifies one secret, and applies the guard checks to it. Every call that
// modifies a secret must go through change. The call must have exactly one subject. The `body`
// callback replaces call.Body.
func (s *Service) change(
	ctx context.Context, call *gate.Call, body func(*gate.Attempt, guard) (fsm.Body, error),
) (*gate.Result, error) {
	t := call.Subjects[0]
	secret := name.Resource{Vault: t.Resource.Vault(), Path: t.Resource.Name()}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		reveals, err := a.Allows(gate.Subject{Action: policy.Reveal, Resource: t.Resource, Name: t.Name})
		if err != nil {
			return nil, err
		}
		g := guard{a, secret, !reveals}
		if g.active {
			a.DependOn(fsm.ObjSecretUses(secret.Vault))
			if err := g.checkUnmanaged(); err != nil {
				return nil, err
			}
		}
		return body(a, g)
	}
	return s.gate.Do(ctx, call)
}

// writeRestriction returns VersionsResponse.write_restriction for the secret that t names. The caller
// could learn the same by trying a change.
func writeRestriction(a *gate.Attempt, t gate.Subject) (*string, error) {
	t.Action = policy.Reveal
	if reveals, err := a.Allows(t); reveals || err != nil {
		return nil, err
	}
	t.Action = policy.Put
	if writes, err := a.Allows(t); !writes || err != nil {
		return nil, err
	}
	switch g := (guard{a, name.Resource{Vault: t.Resource.Vault(), Path: t.Resource.Name()}, true}); {
	case g.checkUnmanaged() != nil:
		return new("managed"), nil
	case g.limitsFields():
		return new("fixed-fields"), nil
	}
	return nil, nil
}

// checkUnmanaged denies the change if the secret has a rotation, or is the admin secret of a
// rotation or lease role. The cluster uses these secrets to set passwords, so a caller who changed
// the username field could choose whose password is set. The check applies even if the secret does
// not exist yet.
func (g guard) checkUnmanaged() error {
	const advice = "so changing it requires permission to reveal it: ask a SecurityEngineer"
	store, vault, path := g.a.Store, g.secret.Vault, g.secret.Path
	if store.Index(fsm.ObjRotation(vault, path)) != 0 {
		return gate.Deny("it has a rotation, " + advice)
	}
	admin := fsm.TargetOption{Name: target.OptionAdmin, Value: g.secret.String()}
	for _, r := range store.RotationsAfter(vault, "") {
		if slices.Contains(r.Options, admin) {
			return gate.Deny("it is the admin secret of a rotation, " + advice)
		}
	}
	if store.IsLeaseAdminSecret(vault, path) {
		return gate.Deny("it is the admin secret of a lease role, " + advice)
	}
	return nil
}

// checkRollback denies creating a new version from an earlier version if the caller may not reveal
// the secret.
func (g guard) checkRollback() error {
	if g.active {
		return gate.Deny("a rollback could restore a leaked value, so it requires permission to reveal the secret: " +
			"store a new value, or ask a SecurityEngineer")
	}
	return nil
}

// limitsFields reports whether the caller is forbidden to add new fields to the secret. That is the
// case if the caller may not reveal the secret, and a pipeline turns all of its fields into
// variables with #*. A new field such as HTTPS_PROXY would let the caller redirect the pipeline's
// jobs. Only pipelines in the secret's own vault can use #*.
func (g guard) limitsFields() bool {
	if !g.active {
		return false
	}
	for _, p := range g.a.Store.PipelinesAfter(g.secret.Vault, "") {
		for _, text := range grant.References(&p) {
			if ref, _ := name.ParseGrant(text); ref.Field == name.AllFields && ref.Resource == g.secret {
				return true
			}
		}
	}
	return false
}

// checkNoNewFields denies the change if `fields` has a name that the secret's current version
// lacks. If there is no readable current version, every name is treated as new.
func (g guard) checkNoNewFields(fields map[string][]byte) error {
	var have []string
	current, err := g.a.OpenDraft(fsm.Ref{Vault: g.secret.Vault, Path: g.secret.Path})
	if err == nil {
		have = current.Fields()
		current.Wipe()
	} else if apierror.Code(err) != codes.NotFound {
		return err
	}
	for field := range fields {
		// Keep the field name out of the error. The denial is audited, and the caller may have
		// passed a secret value as the name by mistake.
		if !slices.Contains(have, field) {
			return gate.Deny("a pipeline takes all its fields with #*, so a new field would become a variable of " +
				"its jobs: set only those that `hizo secret fields` lists, or ask a SecurityEngineer to add the field")
		}
	}
	return nil
}
