package policy

import (
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"
	"github.com/cedar-policy/cedar-go/x/exp/schema"
	"github.com/cedar-policy/cedar-go/x/exp/schema/validate"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// MaxCondition bounds the text of a condition in bytes.
const MaxCondition = 4 << 10

// Condition is a Cedar expression over the JWT claims of a login. A claim binding applies only if
// its condition holds. The expression can read only context.claims. For example:
//
//	context.claims.hasTag("ref") && context.claims.getTag("ref") like "refs/tags/v*"
type Condition struct {
	policy *cedar.Policy
	claims []string
}

// conditionSchema is the subset of the policy schema that a condition can use.
const conditionSchema = `namespace Hizo {
  type Login = { "claims": Claims };
  entity Claims tags String;
  entity Workload;
  entity System;
  action "login" appliesTo { principal: [Workload], resource: [System], context: Login };
}`

var conditionValidator = sync.OnceValue(func() *validate.Validator {
	var s schema.Schema
	if err := s.UnmarshalCedar([]byte(conditionSchema)); err != nil {
		panic("policy: schema of conditions: " + err.Error())
	}
	resolved, err := s.Resolve()
	if err != nil {
		panic("policy: schema of conditions: " + err.Error())
	}
	return validate.New(resolved)
})

const (
	conditionName = "condition"
	conditionHead = `permit (principal is Hizo::Workload, action == Hizo::Action::"login", resource is Hizo::System) when {` + "\n"
	conditionTail = "\n};"
)

// ParseCondition parses and validates a condition. A *TextError describes any problems.
func ParseCondition(text string) (*Condition, error) {
	if len(text) > MaxCondition {
		return nil, textError(conditionName, Problem{Line: 1, Column: 1, Message: "is larger than a condition may be"})
	}
	c, problem, err := parseCondition(text)
	if err != nil {
		return nil, ownLines(err)
	}
	if problem != "" {
		return nil, ownLines(textError(conditionName, locator{
			text: conditionHead + text, from: len(conditionHead), to: len(conditionHead) + len(text),
		}.problem(problem)))
	}
	return c, nil
}

// hasOperator matches Cedar's "has" operator, which conditions must not use. They do not need it,
// and cedar-go (v1.9.4) can run out of memory compiling it.
//
// The pattern deliberately also matches inside string literals. Conditions are untrusted input from
// team leads, so the check must not depend on tokenizing the text exactly as Cedar does.
var hasOperator = lazyregexp.New(`(^|[^A-Za-z_])has(\s|/[/*])`)

func parseCondition(text string) (c *Condition, problem string, err error) {
	if hasOperator().MatchString(text) {
		return nil, "cannot use the operator has: write context.claims.hasTag(\"ref\")", nil
	}
	list, err := parse(conditionName, conditionHead+text+conditionTail)
	if err != nil {
		return nil, "", err
	}
	if len(list) != 1 || len((*ast.Policy)(list[0].AST()).Conditions) != 1 {
		return nil, "is one expression", nil // a closing brace in the text could otherwise inject a second policy
	}
	tree := (*ast.Policy)(list[0].AST())
	if why := checkComplexity(tree); why != "" {
		return nil, why, nil
	}
	if err := conditionValidator().Policy("", tree); err != nil {
		first, _, _ := strings.Cut(err.Error(), "\n")
		return nil, addSuggestion(first), nil
	}
	c = &Condition{policy: list[0]}
	ast.Inspect(ast.NewNode(tree.Conditions[0].Body), func(n ast.IsNode) bool {
		var claim ast.IsNode
		switch n := n.(type) {
		case ast.NodeTypeGetTag:
			claim = n.Right
		case ast.NodeTypeHasTag:
			claim = n.Right
		default:
			return true
		}
		value, literal := claim.(ast.NodeValue)
		name, text := value.Value.(types.String)
		if !literal || !text {
			problem = "names its claims as they are: context.claims.getTag(\"ref\")"
			return false
		}
		if !slices.Contains(c.claims, string(name)) {
			c.claims = append(c.claims, string(name))
		}
		return true
	})
	if problem == "" && len(c.claims) == 0 {
		problem = "asks for no claim, so it holds for all tokens or for none"
	}
	return c, problem, nil
}

// maxConditionDepth bounds the work of Cedar's validator, which can be exponential in the depth.
const maxConditionDepth = 10

// depth returns the depth of an expression, without counting && and ||.
func depth(n ast.IsNode) (deepest int) {
	root := true
	ast.Inspect(ast.NewNode(n), func(child ast.IsNode) bool {
		if root {
			root = false
			return true
		}
		deepest = max(deepest, depth(child))
		return false
	})
	switch n.(type) {
	case ast.NodeTypeAnd, ast.NodeTypeOr:
		return deepest
	}
	return deepest + 1
}

// ownLines adjusts the line numbers in a *TextError so that they refer to the condition's text, not
// to the policy that wraps the condition.
func ownLines(err error) error {
	if e, ok := errors.AsType[*TextError](err); ok {
		for i := range e.Problems {
			e.Problems[i].Line = max(1, e.Problems[i].Line-1)
		}
	}
	return err
}

// Claims returns the names of the claims that the condition reads.
func (c *Condition) Claims() []string { return c.claims }

// Demands reports whether the condition requires some claim to have a particular value. It is not
// enough that the condition mentions a claim, or requires it to differ from a value.
//
// Demands considers only the comparisons for which `says` returns true. `says` receives the claim's
// name and the text that the claim is compared with. For `like`, that text is the Cedar pattern.
// For ==, it is the value followed by a newline.
func (c *Condition) Demands(says func(claim, text string) bool) bool {
	return demands((*ast.Policy)(c.policy.AST()).Conditions[0].Body, says)
}

func demands(n ast.IsNode, says func(claim, text string) bool) bool {
	equal := func(claim, value ast.IsNode) bool {
		name, text := claimOf(claim), textOf(value)
		return name != "" && text != "" && says(name, text+"\n")
	}
	switch n := n.(type) {
	case ast.NodeTypeAnd:
		return demands(n.Left, says) || demands(n.Right, says)
	case ast.NodeTypeOr:
		return demands(n.Left, says) && demands(n.Right, says)
	case ast.NodeTypeIfThenElse:
		return (demands(n.If, says) || demands(n.Then, says)) && demands(n.Else, says)
	case ast.NodeTypeEquals:
		return equal(n.Left, n.Right) || equal(n.Right, n.Left)
	case ast.NodeTypeLike:
		name := claimOf(n.Arg)
		return name != "" && says(name, strings.Trim(string(n.Value.MarshalCedar()), `"`))
	case ast.NodeTypeContains:
		set, ok := n.Left.(ast.NodeTypeSet)
		return ok && len(set.Elements) > 0 && !slices.ContainsFunc(set.Elements, func(e ast.IsNode) bool {
			return !equal(n.Right, e)
		})
	}
	return false
}

// claimOf returns the name of the claim that an expression reads, such as "ref" for
// context.claims.getTag("ref"). It returns "" for any other kind of expression.
func claimOf(n ast.IsNode) string {
	if get, ok := n.(ast.NodeTypeGetTag); ok {
		return textOf(get.Right)
	}
	return ""
}

func textOf(n ast.IsNode) string {
	value, _ := n.(ast.NodeValue)
	text, _ := value.Value.(types.String)
	return string(text)
}

// Holds reports whether the claims satisfy the condition. It returns false if the evaluation fails.
func (c *Condition) Holds(claims map[string]string) bool {
	uid := types.NewEntityUID(typeClaims, "request")
	tags := make(types.RecordMap, len(claims))
	for k, v := range claims {
		tags[types.String(k)] = types.String(v)
	}
	decision, _ := cedar.Authorize(ruleList{{id: conditionName, policy: c.policy}}, types.EntityMap{
		uid: {UID: uid, Tags: types.NewRecord(tags)},
	}, cedar.Request{
		Principal: types.NewEntityUID(typeWorkload, "login"), Action: types.NewEntityUID(typeAction, "login"),
		Resource: types.NewEntityUID(typeSystem, "hizo"), Context: types.NewRecord(types.RecordMap{"claims": uid}),
	})
	return decision == cedar.Allow
}
