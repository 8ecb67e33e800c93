package policy

import (
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Scopes describes which secrets a set of permit statements covers.
type Scopes struct {
	Home    bool // all secrets in the workload's own vault
	Vaults  []string
	Secrets []name.Resource
}

// Scopes returns the secrets on which custom policies might allow r.Principal to perform r.Action.
// It ignores conditions and forbid statements, so the caller must still call Decide for each
// secret.
func (s *Set) Scopes(r Request) (out Scopes) {
	w := newEvaluation(r)
	for _, rule := range s.byAction[r.Action] {
		if rule.shipped || rule.forbid || !w.mayMatchPrincipal(rule) {
			continue
		}
		entity, narrow := rule.resourceScope()
		out.Home = out.Home || !narrow
		if entity.Type == typeVault {
			out.Vaults = append(out.Vaults, string(entity.ID))
		} else if secret, err := name.ParseResource(string(entity.ID)); err == nil && entity.Type == typeSecret {
			out.Secrets = append(out.Secrets, secret)
		}
	}
	return out
}

// resourceScope returns the entity that the rule's resource scope names, as in `resource in
// ENTITY`. It returns false if the scope names no entity.
func (r *rule) resourceScope() (types.EntityUID, bool) {
	switch scope := r.tree.Resource.(type) {
	case ast.ScopeTypeEq:
		return scope.Entity, true
	case ast.ScopeTypeIn:
		return scope.Entity, true
	case ast.ScopeTypeIsIn:
		return scope.Entity, true
	}
	return types.EntityUID{}, false
}
