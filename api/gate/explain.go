package gate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Explanation describes how the gate would decide a request, and why.
type Explanation struct {
	policy.Explanation
	Only []string // if only parts of the requested secret may be injected, the references to those parts
}

// Explain reports how the gate would now decide a request by principal p, and which policies would
// determine the result. The pipeline argument names the pipeline that p would be running, and may
// be empty.
func (a *Attempt) Explain(p name.Principal, pipeline string, t Subject) (Explanation, error) {
	set, _, err := a.gate.policies.get(a.View)
	if err != nil {
		return Explanation{}, err
	}
	who, enabled := a.Caller, true
	if p != who.Principal {
		if who, enabled, err = a.Lookup(p); err != nil {
			return Explanation{}, err
		}
	}
	run, err := a.runOf(who, pipeline)
	if err != nil {
		return Explanation{}, err
	}
	run.MarkGranted(&t)
	question, err := a.RequestOf(who, run.Pipeline.Vault, &t)
	if err != nil {
		return Explanation{}, err
	}
	e := Explanation{Explanation: set.Explain(question)}
	if t.Fallback != "" && !e.Allowed && len(e.Policies) == 0 {
		question.Action = t.Fallback
		if second := set.Explain(question); second.Allowed {
			e.Explanation = second
		}
	}
	e.Missing = reasons(e.Explanation, &t)
	if question.Granted = false; e.Allowed && t.Action == policy.Inject && t.Ref == nil &&
		!set.Decide(question).Allowed {
		e.Only = slices.Compact(slices.Sorted(slices.Values(run.refs[name.Scheme+t.Name])))
	}
	if !enabled {
		e.Allowed, e.Only = false, nil
		e.Missing = append([]string{fmt.Sprintf("%s does not exist or is disabled", p)}, e.Missing...)
	}
	return e, nil
}

// reasons lists the reasons why the request t is denied. The first entry appears in the client's
// error message, and names the relevant policy and the role that can grant access.
func reasons(e policy.Explanation, t *Subject) []string {
	if len(e.Missing) == 0 {
		return nil
	}
	shipped := func(id string) bool { return strings.HasPrefix(id, policy.ShippedPrefix) }
	byShipped := slices.ContainsFunc(e.Policies, shipped)
	switch first := e.Missing[0]; {
	case slices.Contains(e.Policies, policy.VaultBoundary): // no other change would help
	case !t.Granted && t.Hint != "" && (byShipped || len(e.Policies) == 0):
		decided, _, _ := strings.Cut(first, ": ")
		e.Missing[0] = t.Hint + " (" + decided + ")"
	case !byShipped && !strings.Contains(first, policy.SecurityEngineer):
		e.Missing[0] += " (a SecurityEngineer can change that)"
	}
	return e.Missing
}
