package policy

import (
	"strings"

	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// maxExamples limits the number of paths that one call to AllowsSomeSecret evaluates.
const maxExamples = 64

// AllowsSomeSecret reports whether the request would be allowed for at least one path in a vault.
// The path need not exist. It ignores r.Resource, and tries the paths that the principal's policies
// mention. It may wrongly return false if a path must match several patterns at once, or if there
// are more than maxExamples paths to try.
func (s *Set) AllowsSomeSecret(r Request, vault string) bool {
	w, tried := newEvaluation(r), map[string]bool{}
	for _, one := range s.byAction[r.Action] {
		if one.forbid || !w.mayMatchPrincipal(one) {
			continue
		}
		for _, path := range one.examples(vault) {
			if _, err := name.Path(path); err != nil || tried[path] {
				continue
			}
			if r.Resource = Secret(vault, path); s.Decide(r).Allowed {
				return true
			}
			if tried[path] = true; len(tried) == maxExamples {
				return false
			}
		}
	}
	return false
}

// examples returns sample paths in a vault that the rule may match. The list has each secret and
// string literal that the rule mentions, one matching path for each `like` pattern, and one
// arbitrary path.
func (r *rule) examples(vault string) []string {
	const anyName = "any-secret"
	paths := []string{anyName}
	add := func(value types.Value) {
		switch v := value.(type) {
		case types.String:
			paths = append(paths, string(v))
		case types.EntityUID:
			if path, ok := strings.CutPrefix(string(v.ID), vault+"/"); ok && v.Type == typeSecret {
				paths = append(paths, path)
			}
		}
	}
	within, narrow := r.resourceScope()
	if of, _, _ := strings.Cut(string(within.ID), "/"); narrow && of != vault {
		return nil
	}
	add(within)
	for _, c := range r.tree.Conditions {
		ast.Inspect(ast.NewNode(c.Body), func(node ast.IsNode) bool {
			switch n := node.(type) {
			case ast.NodeValue:
				add(n.Value)
			case ast.NodeTypeLike:
				paths = append(paths, strings.ReplaceAll(strings.Trim(string(n.Value.MarshalCedar()), `"`),
					"*", anyName))
			}
			return true
		})
	}
	return paths
}
