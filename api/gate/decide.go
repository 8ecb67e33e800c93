package gate

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// verdict is the authorization decision for one action on one resource. It is immutable, because it
// is cached and shared by many calls.
type verdict struct {
	decision          policy.Decision
	granted           bool // copy of Subject.Granted
	needsNoPermission bool
	reads             []fsm.Read // objects that the decision depends on; the policies are always last
	audit             fsm.Audit  // unencrypted fields of the audit record to write if the call is allowed
	bind              []byte     // associated data (AAD) for encrypting the audit record's sensitive fields
	// `set` is the policy set that was evaluated. If a hard-coded rule denied the call rather than
	// a policy, `set` is nil and `missing` is the reason for the denial.
	set     *policy.Set
	missing string
	subject int // 1-based index of the subject that the hard-coded rule denied; 0 means all
}

// verdictKey identifies a cached verdict (authorization decision). A verdict includes its audit
// record, so requests that need different audit records must have different keys, even if the
// policies treat those requests alike.
type verdictKey struct {
	caller   [32]byte
	action   policy.Action
	resource policy.Resource
	name     string
	detail   string
	granted  bool
	roles    uint8 // policy.RoleMask of the roles that count
	foreign  bool
}

// evictCaller removes the caller from the cache, so that the next attempt authenticates it again.
func (g *Gate) evictCaller(a *Attempt) { g.callers.drop(a.Caller.TokenHash) }

// policies caches the compiled policy set, with the log index at which it was compiled.
type policies struct {
	mu    sync.Mutex
	set   *policy.Set
	index uint64
	err   error

	// `verdicts` caches the decisions of the current policy set. An entry becomes stale when an
	// object that it depends on changes. The state machine rejects commands based on stale entries.
	// Lookups do not need mu.
	verdicts cache[verdictKey, *verdict]
}

func newPolicies() *policies {
	return &policies{verdicts: cache[verdictKey, *verdict]{limit: verdictsBytes}}
}

// cacheVerdict caches v if it was computed from the current policy set. Caching an outdated verdict
// would keep the whole old policy set in memory.
func (p *policies) cacheVerdict(k verdictKey, v *verdict) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v.set == p.set {
		p.verdicts.put(k, v)
	}
}

// get returns the compiled policies, and recompiles them after a change. If any policy fails to
// compile or has an invalid MAC, get returns an error. Skipping that policy would be unsafe,
// because it may contain a forbid statement.
func (p *policies) get(v View) (*policy.Set, uint64, error) {
	// read the index first, so that a concurrent policy change is detected later
	index := v.Store.Index(fsm.ObjPolicies)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.index == index && (p.set != nil || errors.Is(p.err, errCompile)) {
		return p.set, p.index, p.err
	}
	p.index = index
	p.verdicts.clear()
	p.set, p.err = v.compilePolicies()
	return p.set, p.index, p.err
}

// errCompile marks an error that lasts until the policies change.
var errCompile = errors.New("the policies do not compile")

func (v View) compilePolicies() (*policy.Set, error) {
	stored := v.Store.Policies()
	sources := make([]policy.Source, 0, len(stored))
	for _, p := range stored {
		if err := v.VerifyMAC(p, p.MAC, fsm.ObjPolicy(p.Name)); err != nil {
			return nil, fmt.Errorf("policy %s: %w", p.Name, err)
		}
		sources = append(sources, policy.Source{Name: p.Name, Text: p.Text})
	}
	set, err := policy.Compile(sources)
	if err == nil {
		return set, nil
	}
	// The cause may quote the policy, so it goes only to the log.
	what := "the set of stored policies"
	if e, ok := errors.AsType[*policy.TextError](err); ok {
		what = "the stored policy " + e.Policy
	}
	return nil, &apierror.Error{
		Reason: hizov1.ReasonInternal, Cause: fmt.Errorf("%w: %w", errCompile, err),
		Message: what + " does not compile, so no secret can be used: a SecurityEngineer repairs it with " +
			"`hizo policy put` or `hizo policy delete`",
	}
}

// authorize evaluates the policies for every entry of a.Subjects. It stores the objects that the
// decisions depend on in a.reads.
func (g *Gate) authorize(a *Attempt) ([]*verdict, error) {
	verdicts := make([]*verdict, len(a.Subjects))
	for i := range a.Subjects {
		v, err := g.decide(a, &a.Subjects[i])
		if err != nil {
			return nil, err
		}
		verdicts[i] = v
	}
	// All decisions for one caller depend on the same stored objects, so the read set of the first
	// decision applies to all.
	a.reads = verdicts[0].reads
	for _, v := range verdicts[1:] {
		if v.reads[len(v.reads)-1] != a.reads[len(a.reads)-1] {
			return nil, ErrSuperseded // the policies changed during the evaluation, so start over
		}
	}
	return verdicts, nil
}

// Allows reports whether the policies would allow the action on the resource in t. Call.Prepare can
// use it to choose the call's Subjects. It is only a query: the gate still authorizes those
// Subjects afterward.
func (g *Gate) Allows(a *Attempt, t Subject) bool {
	v, err := g.decide(a, &t)
	return err == nil && v.decision.Allowed
}

// AllowsSomeSecret reports whether the policies allow an action on at least one secret path in a
// vault. If the caller is a workload from a different vault, `vault` must also share at least one
// secret with the workload's vault. That secret need not be the one that the policies allow. Like
// Allows, AllowsSomeSecret is only a query and grants nothing.
func (g *Gate) AllowsSomeSecret(a *Attempt, action policy.Action, vault string) bool {
	set, _, err := g.policies.get(a.View)
	if err != nil {
		return false
	}
	q, err := a.policyRequest(&Subject{Action: action, Resource: policy.Vault(vault)})
	q.Foreign = q.Foreign && !slices.ContainsFunc(a.Store.SharesBetween(vault, a.Caller.Principal.Vault()),
		func(n fsm.ShareName) bool { return n.Kind == fsm.ShareSecret })
	return err == nil && set.AllowsSomeSecret(q, vault)
}

func (g *Gate) decide(a *Attempt, t *Subject) (*verdict, error) {
	q, err := a.policyRequest(t)
	if err != nil {
		return nil, err
	}
	key := verdictKey{
		caller: a.Caller.cacheKey, action: t.Action, resource: t.Resource, name: t.Name, detail: t.Detail,
		granted: t.Granted, roles: policy.RoleMask(q.Roles), foreign: q.Foreign,
	}
	// Use a cached decision only if the caller's token, the caller's roles and the policies are all
	// unchanged. The authenticate method has already checked that a.Caller is up to date.
	if v := g.policies.verdicts.get(key); v != nil {
		if n := len(v.reads) - 1; slices.Equal(v.reads[:n], a.Caller.reads) && isCurrent(a.Store, v.reads[n:]) {
			return v, nil
		}
	}
	set, index, err := g.policies.get(a.View)
	if errors.Is(err, errCompile) && !t.Action.IsCustomizable() {
		// Custom policies never apply to this action, and administrators need it for the repair.
		set = policy.ShippedOnly()
	} else if err != nil {
		return nil, err
	}
	decision := set.Decide(q)
	if t.Fallback != "" && !decision.Allowed && len(decision.Policies) == 0 {
		q, before := q, decision
		q.Action = t.Fallback
		second := set.Decide(q)
		// If the fallback action is denied too, keep the decision for the original action, which
		// explains the denial better.
		if second.Allowed {
			decision = second
		}
		decision.Cacheable, decision.ReadsTime = before.Cacheable && second.Cacheable, before.ReadsTime ||
			second.ReadsTime
	}
	v := &verdict{
		decision:          decision,
		needsNoPermission: decision.Allowed && policy.NeedsNoPermission(q),
		granted:           t.Granted,
		set:               set,
		reads: append(append(make([]fsm.Read, 0, len(a.Caller.reads)+1), a.Caller.reads...),
			fsm.Read{Object: fsm.ObjPolicies, Index: index}),
		bind: envelope.AuditBind(a.Caller.Name, string(t.Action), t.Name),
	}
	v.audit = fsm.Audit{
		Action: string(t.Action), Resource: t.Name, Detail: t.Detail,
		Decision: fsm.Allowed, Policies: v.decision.Policies, Generation: a.Cluster.AuditGeneration,
	}
	for _, e := range v.decision.Errors {
		g.log.Warn("a policy failed while deciding", "policy", e)
	}
	if v.decision.Cacheable {
		g.policies.cacheVerdict(key, v)
	}
	return v, nil
}

// policyRequest returns the policy request for an action of the caller.
func (a *Attempt) policyRequest(t *Subject) (policy.Request, error) {
	runVault := ""
	if a.run != nil {
		runVault = a.run.Pipeline.Vault
	}
	return a.RequestOf(a.Caller, runVault, t)
}

func firstDenied(verdicts []*verdict) *verdict {
	for _, v := range verdicts {
		if !v.decision.Allowed {
			return v
		}
	}
	return nil
}

// denied returns the permission error for the client. The error must not be sent before the denial
// is audited.
func (v *verdict) denied(a *Attempt) error {
	t, missing := a.Subjects[max(0, v.subject-1)], v.missing
	for i := range a.Subjects {
		if v.set != nil && a.Subjects[i].Granted == v.granted && a.Subjects[i].Name == v.audit.Resource &&
			string(a.Subjects[i].Action) == v.audit.Action && a.Subjects[i].Detail == v.audit.Detail {
			t = a.Subjects[i]
		}
	}
	if q, err := a.policyRequest(&t); v.set != nil && err == nil {
		if list := reasons(v.set.Explain(q), &t); len(list) > 0 {
			missing = list[0] + a.scopeHint(&t)
		}
	}
	on := ""
	if t.Name != "" && (t.Name != a.Caller.Name || t.Hint == "") {
		on = t.Name
	}
	if t.Ref != nil {
		on = strings.TrimPrefix(t.Ref.String(), name.Scheme)
	}
	e := &apierror.Error{
		Reason: hizov1.ReasonPermissionDenied,
		Message: fmt.Sprintf("permission denied: %s cannot %s: %s", a.Caller.Name, describeAction(t.Action, on),
			missing),
		Info: map[string]string{hizov1.InfoMissing: missing},
	}
	if missing == "" {
		e.Message = fmt.Sprintf("permission denied: %s cannot %s: `hizo policy explain` says why", a.Caller.Name,
			describeAction(t.Action, on))
		e.Info = nil
	}
	return e
}
