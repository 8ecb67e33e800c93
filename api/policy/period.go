package policy

import (
	"fmt"
	"strings"
	"time"

	"github.com/cedar-policy/cedar-go"
	cedarast "github.com/cedar-policy/cedar-go/ast"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Period returns an opaque text that changes when the passing of time may change a decision for a
// principal. It returns "" if no custom policy that can apply to the principal reads the time.
//
// The text holds the result of each test of the time in those policies. A test that also reads
// other parts of the request has no single result, so it changes the text once a minute.
func (s *Set) Period(principal name.Principal, at time.Time) string {
	w := newEvaluation(Request{Principal: principal, Time: at})
	w.roles = Roles() // roles differ between vaults, so assume that the principal has all of them
	var period strings.Builder
	for _, r := range s.timed {
		if !w.mayMatchPrincipal(r) {
			continue
		}
		for _, test := range r.timeTests() {
			if test == nil {
				fmt.Fprint(&period, at.Unix()/60, ";")
			} else {
				d := w.authorize(ruleList{test}, true, false)
				fmt.Fprint(&period, d.Allowed, len(d.Errors), ";")
			}
		}
	}
	return period.String()
}

// findTimeTests returns one permit rule for each test of the time in the Boolean expressions. The
// rule matches while its test is true. It is nil if the test also depends on something else.
func findTimeTests(expressions ...ast.IsNode) (tests []*rule) {
	for _, node := range expressions {
		var reads rule
		if reads.note(node); !reads.readsTime {
			continue
		}
		switch n := node.(type) {
		case ast.NodeTypeAnd:
			tests = append(tests, findTimeTests(n.Left, n.Right)...)
		case ast.NodeTypeOr:
			tests = append(tests, findTimeTests(n.Left, n.Right)...)
		case ast.NodeTypeNot:
			tests = append(tests, findTimeTests(n.Arg)...)
		case ast.NodeTypeIfThenElse:
			tests = append(tests, findTimeTests(n.If, n.Then, n.Else)...)
		default:
			var test *rule
			if readsOnlyTime(node) {
				tree := ast.Permit().When(ast.NewNode(node))
				test = &rule{policy: cedar.NewPolicyFromAST((*cedarast.Policy)(tree))}
			}
			tests = append(tests, test)
		}
	}
	return tests
}

// readsOnlyTime reports whether an expression uses no entity, and no variable but context.time.
func readsOnlyTime(expression ast.IsNode) bool {
	only := true
	ast.Inspect(ast.NewNode(expression), func(node ast.IsNode) bool {
		switch n := node.(type) {
		case ast.NodeTypeAccess:
			v, ok := n.Arg.(ast.NodeTypeVariable)
			return !ok || v.Name != "context" || n.Value != "time"
		case ast.NodeTypeVariable:
			only = false
		case ast.NodeValue:
			_, entity := n.Value.(types.EntityUID)
			only = only && !entity
		}
		return true
	})
	return only
}
