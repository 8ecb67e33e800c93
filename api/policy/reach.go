package policy

import (
	"slices"

	"github.com/cedar-policy/cedar-go"
	cedarast "github.com/cedar-policy/cedar-go/ast"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"
)

// Reach is the result for a request whose time, address, login method and claims are unknown. The
// lists hold statement ids.
type Reach struct {
	Permits      []string // permit statements that match regardless of the unknown context
	MaybePermits []string // permit statements that may match, depending on the unknown context
	Forbids      []string
	MaybeForbids []string
}

// Possible reports whether the request may be allowed in some context. If it returns false, Decide
// denies the request in every context.
func (r Reach) Possible() bool { return len(r.Forbids) == 0 && len(r.Permits)+len(r.MaybePermits) > 0 }

// Reach evaluates a request for all possible logins of its principal. It ignores Time, Addr, Method
// and Claims.
func (s *Set) Reach(r Request) (out Reach) {
	w := newEvaluation(r)
	for _, one := range s.byAction[r.Action] {
		if !w.mayMatch(one) {
			continue
		}
		always, maybe := &out.Permits, &out.MaybePermits
		if one.forbid {
			always, maybe = &out.Forbids, &out.MaybeForbids
		}
		alone := func(r *rule) Decision { return w.authorize(ruleList{r}, one.readsFacts, one.readsFields) }
		if !one.varies {
			if len(alone(one).Policies) > 0 {
				*always = append(*always, one.id)
			}
			continue
		}
		narrow, wide := one.bounds()
		if d := alone(narrow); len(d.Policies) > 0 && len(d.Errors) == 0 {
			*always = append(*always, one.id)
		} else if d := alone(wide); len(d.Policies)+len(d.Errors) > 0 {
			*maybe = append(*maybe, one.id)
		}
	}
	for _, q := range r.direct() {
		other := s.Reach(q)
		out.Forbids, out.MaybeForbids = append(out.Forbids, other.Forbids...), append(out.MaybeForbids,
			other.MaybeForbids...)
	}
	return out
}

// assuming returns a copy of the rule with every test of the unknown context replaced by a
// constant. If match is true, the constants favor a match; otherwise they prevent one.
func (r *rule) assuming(match bool) *rule {
	tree := *r.tree
	tree.Conditions = slices.Clone(tree.Conditions)
	for i, c := range tree.Conditions {
		tree.Conditions[i].Body = assume(c.Body, match == (c.Condition == ast.ConditionWhen))
	}
	return &rule{id: r.id, forbid: r.forbid, policy: cedar.NewPolicyFromAST((*cedarast.Policy)(&tree))}
}

// assume replaces the operands of &&, || and ! that read the unknown context with constants, so
// that the expression evaluates to the wanted value if possible.
func assume(node ast.IsNode, want bool) ast.IsNode {
	switch n := node.(type) {
	case ast.NodeTypeAnd:
		n.Left, n.Right = assume(n.Left, want), assume(n.Right, want)
		return n
	case ast.NodeTypeOr:
		n.Left, n.Right = assume(n.Left, want), assume(n.Right, want)
		return n
	case ast.NodeTypeNot:
		n.Arg = assume(n.Arg, !want)
		return n
	}
	var reads rule
	if reads.note(node); reads.varies {
		return ast.NodeValue{Value: types.Boolean(want)}
	}
	return node
}
