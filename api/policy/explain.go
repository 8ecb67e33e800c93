package policy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/ast"

	"github.com/hizo/hizo/api/name"
)

// Result is what one statement contributed to a decision.
type Result string

// The results of a statement.
const (
	Matched      Result = "matched"
	OutOfScope   Result = "out of scope"                // the statement covers another principal or resource
	ConditionNot Result = "its condition does not hold" // the scope matched, but a when or unless clause did not
	Failed       Result = "failed"                      // evaluation error; a failed forbid counts as a match
)

// Verdict is the result of one statement.
type Verdict struct {
	ID     string
	Forbid bool
	Result Result
	Detail string // why the evaluation failed, a permit does not apply, or a built-in policy forbids the request
}

// Explanation is a Decision with its reasons.
type Explanation struct {
	Decision
	// Verdicts has the result of every statement that applies to the action, shipped statements
	// first.
	Verdicts []Verdict
	// Missing explains, for a denied request, what would be needed to allow it.
	Missing []string
}

// Explain makes the same decision as Decide, and gives the reasons. It is meant for human readers,
// and is much slower.
func (s *Set) Explain(r Request) Explanation {
	e := Explanation{Decision: s.Decide(r)}
	w := newEvaluation(r)
	for _, rule := range s.byAction[r.Action] {
		e.Verdicts = append(e.Verdicts, w.verdict(rule))
	}
	for _, q := range r.direct() {
		for _, v := range s.Explain(q).Verdicts {
			if v.Forbid && slices.Contains(e.Policies, v.ID) && !slices.Contains(e.Verdicts, v) {
				v.Detail = fmt.Sprintf("it forbids %s on the credential of the upstream", q.Action)
				e.Verdicts = append(e.Verdicts, v)
			}
		}
	}
	if !e.Allowed {
		e.Missing = s.missing(r, e)
	}
	return e
}

func (w *evaluation) verdict(r *rule) Verdict {
	v := Verdict{ID: r.id, Forbid: r.forbid}
	alone := w.authorize(ruleList{r}, true, true)
	switch {
	case w.lacksForeignScope(r):
		if v.Result = OutOfScope; w.inScope(r) {
			v.Detail = "its scope names no resource, so it applies only in the workload's own vault"
		}
	case len(alone.Errors) > 0:
		v.Result, v.Detail = Failed, strings.TrimPrefix(alone.Errors[0], r.id+": ")
	case len(alone.Policies) > 0:
		v.Result, v.Detail = Matched, r.reason
	case w.inScope(r):
		v.Result = ConditionNot
	default:
		v.Result = OutOfScope
	}
	return v
}

// inScope reports whether the rule's scope matches the request. It ignores the rule's when and
// unless conditions.
func (w *evaluation) inScope(r *rule) bool {
	bare := *r.tree
	bare.Conditions = nil
	scope := &rule{id: r.id, policy: cedar.NewPolicyFromAST((*ast.Policy)(&bare))}
	return len(w.authorize(ruleList{scope}, true, true).Policies) > 0
}

func (s *Set) missing(r Request, e Explanation) []string {
	var out []string
	if principalUID(r.Principal).Type == "" {
		return []string{"the caller is unauthenticated"}
	}
	if !IsAction(r.Action) {
		return []string{fmt.Sprintf("unknown action %q", string(r.Action))}
	}
	shipped := false
	for _, v := range e.Verdicts {
		if !v.Forbid || v.Result != Matched && v.Result != Failed {
			continue
		}
		shipped = shipped || strings.HasPrefix(v.ID, ShippedPrefix)
		line := "forbidden by policy " + v.ID
		if v.Result == Failed {
			line += " (it failed, which counts as matched)"
		}
		if v.Detail != "" {
			line += ": " + v.Detail
		}
		out = append(out, line)
	}
	if shipped {
		// No policy can override a built-in forbid rule, so there is nothing more to suggest.
		return out
	}
	for _, v := range e.Verdicts {
		switch {
		// Add no message for a forbid rule, or for a built-in permit rule whose condition is false.
		// Other messages already explain these cases.
		case v.Forbid, strings.HasPrefix(v.ID, ShippedPrefix) && v.Result == ConditionNot:
		case v.Result == ConditionNot:
			out = append(out, fmt.Sprintf("permit %s is about this, but its condition does not hold", v.ID))
		case v.Result == OutOfScope && v.Detail != "":
			out = append(out, fmt.Sprintf("permit %s does not count: %s", v.ID, v.Detail))
		case v.Result == Failed:
			out = append(out, fmt.Sprintf("permit %s failed and so does not count: %s", v.ID, v.Detail))
		}
	}
	matched := slices.ContainsFunc(e.Verdicts, func(v Verdict) bool { return !v.Forbid && v.Result == Matched })
	if !matched {
		out = append(out, "no permit matches: "+hint(r))
	}
	return out
}

// hint describes how to get permission for a denied request. Call it only if no built-in policy
// forbids the request.
func hint(r Request) string {
	if r.Action == Delete || r.Action == Destroy { // a built-in policy forbids these to all but Writers
		return "a Writer also needs a cluster-wide SecurityEngineer to put a policy like " +
			example(principalUID(r.Principal).String(), r, "principal ==")
	}
	switch r.Principal.Kind {
	case name.KindWorkload:
		return "a workload needs a pipeline that it runs and that was granted this (`hizo pipeline env set`), or a policy like " + example(principalUID(r.Principal).String(), r, "principal ==")
	case name.KindUser:
		return fmt.Sprintf("it takes the role %s, or the role %s and a policy like %s",
			SecurityEngineer, PipelineOwner, example(Role(PipelineOwner, "").String(), r, "principal in"))
	}
	return "only users and workloads are granted anything"
}

func example(principal string, r Request, relation string) string {
	return fmt.Sprintf("permit(%s %s, action == %s, resource in %s);", relation, principal, actionUID(r.Action),
		vaultOf(r.Resource))
}

func vaultOf(r Resource) Resource {
	if r.vault != "" {
		return Vault(r.vault)
	}
	return r
}
