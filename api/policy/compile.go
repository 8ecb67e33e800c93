// Package policy implements access control with Cedar policies. Shipped policies are part of the
// program, and SecurityEngineers add custom ones.
//
// The two kinds are not equal. Custom policies decide about actions on secrets only. The shipped
// policies alone decide who manages vaults, identities, the audit log and the cluster. They also
// forbid some actions on secrets, which no custom policy can permit: only SecurityEngineers reveal,
// and a person has values injected only as a pipeline.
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
	MaxText       = 16 << 10 // bytes of one policy's text
	MaxStatements = 64       // permits and forbids in one policy
	MaxPolicies   = 512      // policies in a set
	maxNesting    = 64       // brackets, unary operators and ifs within one another
)

// ShippedPrefix begins the ids of the shipped policies. The name of a custom policy can't contain
// the slash.
const ShippedPrefix = "shipped/"

var (
	// ErrTooMany means that there would be more than MaxPolicies.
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
	// rules that can match an action, shipped first, then by ID.
	byAction map[Action][]*rule
}

// rule is one permit or forbid statement.
type rule struct {
	id      string
	shipped bool
	reason  string // of a shipped policy that forbids
	policy  *cedar.Policy
	tree    *ast.Policy

	forbid      bool
	readsFacts  bool // reads the context of the request
	varies      bool // reads more of the context than "granted", so its result may differ between two equal requests
	readsTime   bool // reads the time, or the context as a whole
	readsFields bool // reads attributes of entities

	bounds func() (narrow, wide *rule) // of a rule that varies; see assuming
}

//go:embed shipped
var shippedFiles embed.FS

// shippedRules are parsed once, because they are part of the program.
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

// Shipped returns the shipped policies for people to read. Each has one statement, and its id as
// the name.
func Shipped() []Source {
	var out []Source
	for _, r := range shippedRules() {
		out = append(out, Source{Name: r.id, Text: string(r.policy.MarshalCedar()) + "\n"})
	}
	return out
}

// Compile makes a set of the shipped policies and the given ones. It does not check the rules of
// Validate, because they may have changed since a policy was put. A text that does not parse is an
// error. The caller must then deny everything that depends on policies.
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
			set.add(newRule(statementID(source.Name, n, len(list)), p), secretActions())
		}
	}
	return set, nil
}

// Permits reports whether a policy permits anything, and returns the text of what it forbids, empty
// if it forbids nothing.
func Permits(source Source) (permits bool, forbids string, err error) {
	list, err := parse(source.Name, source.Text)
	for _, p := range list {
		if p.Effect() == cedar.Permit {
			permits = true
		} else {
			forbids += string(p.MarshalCedar()) + "\n"
		}
	}
	return permits, forbids, err
}

// PolicyOf is the name of the policy that a statement of a decision belongs to.
func PolicyOf(statement string) string {
	name, _, _ := strings.Cut(statement, "#")
	return name
}

// statementID names a statement: the name of its policy, with "#2" for the second statement.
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
	return r
}

// note notes what an expression of the rule reads.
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

// noteField notes that the rule reads a field of a value. It reports whether the value has to be
// inspected too.
func (r *rule) noteField(of ast.IsNode, field string) bool {
	if v, ok := of.(ast.NodeTypeVariable); !ok || v.Name != "context" {
		r.readsFields = true
		return true
	}
	r.readsFacts = true
	if field != "granted" {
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
			may = scope.Entity == uid // the schema has no groups of actions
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
