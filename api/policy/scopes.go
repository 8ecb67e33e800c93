package policy

import (
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Scopes are the secrets that permit statements are about.
type Scopes struct {
	All     bool
	Vaults  []string
	Secrets []name.Resource
}

// Scopes returns where policies other than the shipped ones can permit the action of a request to its principal. It ignores conditions
// and forbid statements, so each secret still needs a decision.
func (s *Set) Scopes(r Request) (out Scopes) {
	w := newWorld(r)
	for _, rule := range s.byAction[r.Action] {
		if rule.shipped || rule.forbid || !w.mayMatchPrincipal(rule) {
			continue
		}
		var entity types.EntityUID
		switch scope := rule.tree.Resource.(type) {
		case ast.ScopeTypeEq:
			entity = scope.Entity
		case ast.ScopeTypeIn:
			entity = scope.Entity
		case ast.ScopeTypeIsIn:
			entity = scope.Entity
		default:
			out.All = true
		}
		if entity.Type == typeVault {
			out.Vaults = append(out.Vaults, string(entity.ID))
		} else if secret, err := name.ParseResource(string(entity.ID)); err == nil && entity.Type == typeSecret {
			out.Secrets = append(out.Secrets, secret)
		}
	}
	return out
}
