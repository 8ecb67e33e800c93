package policy

import (
	"slices"

	"github.com/cedar-policy/cedar-go"
	cedarast "github.com/cedar-policy/cedar-go/ast"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"
)

// Reach lists the IDs of the policy statements that can match a request when its context (time,
// address, login method and claims) is unknown.
type Reach struct {
	Permits      []string // permit statements that match regardless of the unknown context
	MaybePermits []string // permit statements that may match, depending on the unknown context
	Forbids      []string
	MaybeForbids []string
}

// Possible reports whether the request may be allowed in some context. If it returns false, Decide
// denies the request in every context.
func (r Reach) Possible() bool { return len(r.Forbids) == 0 && len(r.Permits)+len(r.MaybePermits) > 0 }

// Reach returns the statements that can match a request in any context. It treats the request's
// Time, Addr, Method and Claims as unknown.
func (s *Set) Reach(r Request) Reach { return s.reach(r, func(*rule) bool { return true }) }

// AlwaysForbids reports whether Reach would list a custom statement in Forbids. It evaluates no
// other statements, so it is much faster.
func (s *Set) AlwaysForbids(r Request) bool {
	return len(s.reach(r, func(one *rule) bool { return one.forbid && !one.shipped }).Forbids) > 0
}

// reach is Reach for the rules that `include` accepts.
func (s *Set) reach(r Request, include func(*rule) bool) (out Reach) {
	w := newEvaluation(r)
	for _, one := range s.byAction[r.Action] {
		if !include(one) || !w.mayMatch(one) {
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
		other := s.reach(q, include)
		out.Forbids, out.MaybeForbids = append(out.Forbids, other.Forbids...), append(out.MaybeForbids,
			other.MaybeForbids...)
	}
	return out
}

// assuming returns a copy of the rule in which each test of the time, address, login method or
// claims is replaced by true or false. If `match` is true, it picks the constants that make the
// rule most likely to match. Otherwise it picks those that make it least likely to match.
func (r *rule) assuming(match bool) *rule {
	tree := *r.tree
	tree.Conditions = slices.Clone(tree.Conditions)
	for i, c := range tree.Conditions {
		tree.Conditions[i].Body = assume(c.Body, match == (c.Condition == ast.ConditionWhen))
	}
	return &rule{id: r.id, forbid: r.forbid, policy: cedar.NewPolicyFromAST((*cedarast.Policy)(&tree))}
}

// assume replaces each test of the time, address, login method or claims in an expression by true
// or false. It picks the constants that help the whole expression evaluate to the `want` argument.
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
