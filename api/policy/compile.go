// Package policy implements access control with Cedar policies. The "shipped" policies are built
// into the program, and SecurityEngineers add custom policies.
//
// Custom policies apply only to actions on secrets. The shipped policies alone decide who manages
// vaults, identities, the audit log and the cluster. No custom policy can override these two rules:
// only SecurityEngineers can reveal values, and a user can inject values only by running a
// pipeline.
//
// A Set is immutable and safe for concurrent use. Decide uses no clock and no state, so it is
// deterministic.
package policy

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Limits on custom policies.
const (
	MaxText       = 16 << 10 // size of one policy's text, in bytes
	MaxStatements = 64       // number of permit and forbid statements in one policy
	MaxPolicies   = 512      // number of policies in a Set
	maxNesting    = 64       // nesting depth of brackets, unary operators and if expressions
)

// ShippedPrefix is the prefix of the IDs of shipped (built-in) policies. These IDs cannot collide
// with the names of custom policies, which can't contain a slash.
const ShippedPrefix = "shipped/"

// VaultBoundary is the ID of the built-in policy that denies access to a resource in another vault
// if that vault has not shared it. See Request.Foreign.
const VaultBoundary = ShippedPrefix + "only-shares-cross-vaults"

var (
	// ErrTooMany means that the number of policies would exceed MaxPolicies.
	ErrTooMany = fmt.Errorf("a cluster holds at most %d policies: delete one first", MaxPolicies)
	// ErrDuplicate means that two sources have the same name.
	ErrDuplicate = errors.New("two policies have the same name")
)

// Source is the text of one custom policy.
type Source struct {
	Name string
	Text string
}

// Set is a compiled policy set.
type Set struct {
	// byAction lists the rules that can match each action. Built-in rules come first, followed by
	// custom rules sorted by ID.
	byAction map[Action][]*rule
	timed    []*rule // custom rules that read the time
}

// rule is one permit or forbid statement.
type rule struct {
	id      string
	shipped bool
	reason  string // explanation of the denial; set only for a built-in forbid rule
	policy  *cedar.Policy
	tree    *ast.Policy

	forbid     bool
	readsFacts bool // the rule reads the request's context
	// varies is true if the rule reads a context field other than "granted" and "foreign", such as
	// the time. The result of such a rule can't be cached.
	varies      bool
	readsTime   bool // the rule reads the time, or the context as a whole
	readsFields bool // the rule reads entity attributes

	// bounds returns two variants of the rule that do not depend on the request context. `narrow`
	// matches only if the original rule would match in every context. `wide` matches if the
	// original rule might match in some context.
	bounds func() (narrow, wide *rule)
	// timeTests returns the result of findTimeTests for the conditions. It is set if readsTime is.
	timeTests func() []*rule
}

//go:embed shipped
var shippedFiles embed.FS

// shippedRules returns the built-in rules. They are embedded in the program, so they are parsed
// only once.
var shippedRules = sync.OnceValue(func() []*rule {
	var rules []*rule
	for _, file := range []string{"shipped/forbid.cedar", "shipped/permit.cedar"} {
		text, err := shippedFiles.ReadFile(file)
		if err != nil {
			panic(fmt.Sprintf("policy: embedded %s: %v", file, err))
		}
		list, err := cedar.NewPolicyListFromBytes(file, text)
		if err != nil {
			panic(fmt.Sprintf("policy: embedded %s: %v", file, err))
		}
		for _, p := range list {
			notes := p.Annotations()
			r := newRule(string(notes["id"]), p)
			r.shipped, r.reason = true, string(notes["reason"])
			rules = append(rules, r)
		}
	}
	return rules
})

// Shipped returns the shipped policies for display. Each Source has one statement, and is named
// after that statement's ID.
func Shipped() []Source {
	var out []Source
	for _, r := range shippedRules() {
		out = append(out, Source{Name: r.id, Text: string(r.policy.MarshalCedar()) + "\n"})
	}
	return out
}

// Compile builds a Set from the shipped policies and the given custom policies. It does not call
// Validate, whose rules may have changed since a policy was stored. If a policy does not parse,
// Compile returns an error, and the caller must reject every action that IsCustomizable.
func Compile(sources []Source) (*Set, error) {
	if len(sources) > MaxPolicies {
		return nil, ErrTooMany
	}
	set := &Set{byAction: make(map[Action][]*rule)}
	for _, r := range shippedRules() {
		set.add(r, Actions())
	}
	sources = slices.SortedFunc(slices.Values(sources), func(a, b Source) int { return cmp.Compare(a.Name, b.Name) })
	for i, source := range sources {
		if i > 0 && sources[i-1].Name == source.Name {
			return nil, fmt.Errorf("%w: %s", ErrDuplicate, source.Name)
		}
		if _, err := name.Policy(source.Name); err != nil {
			return nil, err
		}
		list, err := parse(source.Name, source.Text)
		if err != nil {
			return nil, err
		}
		for n, p := range list {
			r := newRule(statementID(source.Name, n, len(list)), p)
			if set.add(r, secretActions()); r.readsTime {
				set.timed = append(set.timed, r)
			}
		}
	}
	return set, nil
}

// Permits reports whether a policy has a permit statement. It also returns the text of the policy's
// forbid statements, or "" if there are none. That text compiles, so it is safe to store. It is cut
// from the source, because Cedar's printer could make it longer than MaxText.
func Permits(source Source) (permits bool, forbids string, err error) {
	list, err := parse(source.Name, source.Text)
	if err != nil {
		return false, "", err
	}
	code, from, count := blankLiterals(source.Text), 0, 0
	for i, p := range list {
		to := len(code)
		if i+1 < len(list) { // the comments above a statement belong to it
			to = strings.LastIndexByte(code[:list[i+1].Position().Offset], ';') + 1
		}
		if !isPermit(p) {
			forbids += source.Text[from:to]
			count++
		}
		from = to
	}
	kept, err := parse(source.Name, forbids)
	if err != nil || len(kept) != count || slices.ContainsFunc(kept, isPermit) {
		return false, "", fmt.Errorf("policy %s: cannot separate its permit statements from the others", source.Name)
	}
	return count < len(list), forbids, nil
}

func isPermit(p *cedar.Policy) bool { return p.Effect() == cedar.Permit }

// PolicyOf returns the name of the policy that contains the statement with the given ID.
func PolicyOf(statement string) string {
	name, _, _ := strings.Cut(statement, "#")
	return name
}

// statementID returns the ID of a statement. That is the name of its policy if the policy has only
// one statement. Otherwise a number is appended, such as "#2" for the second statement.
func statementID(policy string, n, of int) string {
	if of == 1 {
		return policy
	}
	return fmt.Sprintf("%s#%d", policy, n+1)
}

func newRule(id string, p *cedar.Policy) *rule {
	r := &rule{id: id, policy: p, tree: (*ast.Policy)(p.AST()), forbid: p.Effect() == cedar.Forbid}
	for _, c := range r.tree.Conditions {
		r.note(c.Body)
	}
	if r.varies {
		r.bounds = sync.OnceValues(func() (*rule, *rule) { return r.assuming(false), r.assuming(true) })
	}
	if r.readsTime {
		r.timeTests = sync.OnceValue(func() (tests []*rule) {
			for _, c := range r.tree.Conditions {
				tests = append(tests, findTimeTests(c.Body)...)
			}
			return tests
		})
	}
	return r
}

// note records in r which parts of a request (context, time, entity attributes) the expression
// reads.
func (r *rule) note(expression ast.IsNode) {
	ast.Inspect(ast.NewNode(expression), func(n ast.IsNode) bool {
		switch n := n.(type) {
		case ast.NodeTypeVariable:
			if n.Name == "context" {
				r.readsFacts, r.varies, r.readsTime = true, true, true
			}
		case ast.NodeTypeAccess:
			return r.noteField(n.Arg, string(n.Value))
		case ast.NodeTypeHas:
			return r.noteField(n.Arg, string(n.Value))
		}
		return true
	})
}

// noteField records that the rule reads a field access of the form `of.field`. It reports whether
// the caller must also inspect the expression `of`.
func (r *rule) noteField(of ast.IsNode, field string) bool {
	if v, ok := of.(ast.NodeTypeVariable); !ok || v.Name != "context" {
		r.readsFields = true
		return true
	}
	r.readsFacts = true
	if field != "granted" && field != "foreign" {
		r.varies, r.readsFields = true, true
	}
	r.readsTime = r.readsTime || field == "time"
	return false
}

// add adds a rule to the lists of all actions that it can match.
func (s *Set) add(r *rule, actions []Action) {
	for _, action := range actions {
		uid := actionUID(action)
		var may bool
		switch scope := r.tree.Action.(type) {
		case ast.ScopeTypeEq:
			may = scope.Entity == uid
		case ast.ScopeTypeIn:
			may = scope.Entity == uid // "in" means equality here, because the schema has no action groups
		case ast.ScopeTypeInSet:
			may = slices.Contains(scope.Entities, uid)
		default:
			may = action != Connect || r.coversConnect()
		}
		if may {
			s.byAction[action] = append(s.byAction[action], r)
		}
	}
}

func actionUID(a Action) types.EntityUID { return types.NewEntityUID(typeAction, types.String(a)) }
