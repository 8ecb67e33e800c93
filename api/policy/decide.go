package policy

import (
	"iter"
	"slices"
	"sync"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Decide evaluates the policies for one request.
func (s *Set) Decide(r Request) Decision {
	w := newEvaluation(r)
	if w.principal.Type == "" {
		return Decision{} // the principal is empty or of an unknown kind
	}
	var (
		buffer [16]*rule
		rules  = ruleList(buffer[:0])
		facts  bool
		varies bool
		timed  bool
		fields bool
	)
	for _, rule := range s.byAction[r.Action] {
		if w.mayMatch(rule) {
			rules = append(rules, rule)
			facts = facts || rule.readsFacts
			varies = varies || rule.varies
			timed = timed || rule.readsTime
			fields = fields || rule.readsFields
		}
	}
	d := w.authorize(rules, facts, fields)
	d.Cacheable, d.ReadsTime = !varies, timed
	for _, q := range r.direct() {
		other := s.Decide(q)
		d.Cacheable, d.ReadsTime = d.Cacheable && other.Cacheable, d.ReadsTime || other.ReadsTime
		if d.Allowed && !other.Allowed && len(other.Policies) > 0 {
			d.Allowed, d.Policies, d.Errors = false, other.Policies, other.Errors
		}
	}
	return d
}

// ShippedOnly returns the Set that has only the built-in policies.
var ShippedOnly = sync.OnceValue(func() *Set {
	set, err := Compile(nil)
	if err != nil {
		panic(err) // unreachable: the shipped policies are embedded, and every test compiles them
	}
	return set
})

// NeedsNoPermission reports whether the built-in policies would allow a request even if the
// principal had no roles and no access through a pipeline.
func NeedsNoPermission(r Request) bool {
	r.Roles, r.Granted = nil, false
	return ShippedOnly().Decide(r).Allowed
}

// ruleList passes rules to Cedar in a fixed order, so that every node lists the policies of a
// decision in the same order.
type ruleList []*rule

func (rules ruleList) All() iter.Seq2[cedar.PolicyID, *cedar.Policy] {
	return func(yield func(cedar.PolicyID, *cedar.Policy) bool) {
		for _, r := range rules {
			if !yield(cedar.PolicyID(r.id), r.policy) {
				return
			}
		}
	}
}

func (rules ruleList) find(id cedar.PolicyID) *rule {
	i := slices.IndexFunc(rules, func(r *rule) bool { return r.id == string(id) })
	return rules[i] // the rule always exists, because Cedar returns only IDs from this list
}

// evaluation holds the parts of a request that policies can read: the principal, the resource and
// the context. In Cedar's entity hierarchy, the principal's parents are its roles. The parent of
// a workload or a resource is its vault.
type evaluation struct {
	request   Request
	principal types.EntityUID
	roles     []string
	// fields is true if some policy reads entity attributes. Building the attributes is expensive,
	// so it is skipped when fields is false.
	fields bool

	actor  *types.Entity // principal entity, built on first use
	object *types.Entity // resource entity, built on first use
}

func newEvaluation(r Request) *evaluation {
	w := &evaluation{request: r, principal: principalUID(r.Principal)}
	vault := r.Resource.Vault()
	if r.Resource.IsAnyVault() {
		vault = r.Principal.Vault()
	}
	if r.Principal.Kind == name.KindUser {
		w.roles = r.Roles
	} else if CanHold(r.Principal, Writer, vault) && slices.Contains(r.Roles, Writer) {
		w.roles = []string{Writer}
	}
	return w
}

// mayMatch is a fast filter that returns false if a rule's scope cannot match the request. Cedar
// checks the scope again. The entity hierarchy has only one level, so only direct parents are
// compared.
func (w *evaluation) mayMatch(r *rule) bool {
	if !w.mayMatchPrincipal(r) || w.lacksForeignScope(r) {
		return false
	}
	resource := w.request.Resource
	switch scope := r.tree.Resource.(type) {
	case ast.ScopeTypeEq:
		return scope.Entity == resource.uid
	case ast.ScopeTypeIn:
		return scope.Entity == resource.uid ||
			scope.Entity.Type == typeVault && resource.vault != "" && string(scope.Entity.ID) == resource.vault
	case ast.ScopeTypeIs:
		return scope.Type == resource.uid.Type
	}
	return true
}

// lacksForeignScope reports whether a workload asks for something in another vault, and the rule is a
// custom permit without a resource in its scope. Such a rule does not apply. Otherwise, any vault
// could add to the workload's secrets with a share that nobody asked for.
func (w *evaluation) lacksForeignScope(r *rule) bool {
	if r.shipped || r.forbid {
		return false
	}
	_, scoped := r.resourceScope()
	home, vault := w.request.Principal.Vault(), w.request.Resource.Vault()
	return !scoped && home != "" && vault != "" && vault != home
}

func (w *evaluation) mayMatchPrincipal(r *rule) bool {
	switch scope := r.tree.Principal.(type) {
	case ast.ScopeTypeEq:
		if scope.Entity != w.principal {
			return false
		}
	case ast.ScopeTypeIn:
		return w.isPrincipalIn(scope.Entity)
	case ast.ScopeTypeIsIn:
		return scope.Type == w.principal.Type && w.isPrincipalIn(scope.Entity)
	case ast.ScopeTypeIs:
		if scope.Type != w.principal.Type {
			return false
		}
	}
	return true
}

func (w *evaluation) isPrincipalIn(entity types.EntityUID) bool {
	id := string(entity.ID)
	return entity == w.principal || entity.Type == typeRole && slices.Contains(w.roles, id) ||
		entity.Type == typeVault && id == w.request.Principal.Vault()
}

func (w *evaluation) authorize(rules ruleList, facts, fields bool) Decision {
	if len(rules) == 0 {
		return Decision{}
	}
	w.fields, w.actor, w.object = fields, nil, nil
	request := cedar.Request{
		Principal: w.principal, Action: actionUID(w.request.Action), Resource: w.request.Resource.uid,
	}
	if facts {
		request.Context = w.facts()
	}
	decision, diagnostic := cedar.Authorize(rules, w, request)

	d := Decision{Allowed: decision == cedar.Allow}
	// cedar-go skips a policy whose evaluation fails. That is safe for a permit, but a failed
	// forbid must deny the request.
	var failed []string
	for _, e := range diagnostic.Errors {
		d.Errors = append(d.Errors, string(e.PolicyID)+": "+e.Message)
		if rules.find(e.PolicyID).forbid {
			failed = append(failed, string(e.PolicyID))
		}
	}
	if len(failed) == 0 || !d.Allowed && len(diagnostic.Reasons) > 0 {
		for _, reason := range diagnostic.Reasons {
			d.Policies = append(d.Policies, string(reason.PolicyID))
		}
	}
	if len(failed) > 0 {
		d.Allowed = false
		d.Policies = append(d.Policies, failed...)
	}
	return d
}

// Get implements Cedar's entity store. Cedar asks for the principal and the resource again for
// every policy, so Get builds each of them once and caches it.
func (w *evaluation) Get(uid types.EntityUID) (types.Entity, bool) {
	switch {
	case uid == w.principal:
		if w.actor == nil {
			w.actor = &types.Entity{UID: uid, Parents: roleSets()[RoleMask(w.roles)]}
			if vault := w.request.Principal.Vault(); vault != "" {
				w.actor.Parents = types.NewEntityUIDSet(append(w.actor.Parents.Slice(), Vault(vault).uid)...)
			}
			if w.fields {
				w.actor.Attributes = named(w.request.Principal.Name)
			}
		}
		return *w.actor, true
	case uid == w.request.Resource.uid:
		if w.object == nil {
			w.object = w.resource()
		}
		return *w.object, true
	case uid.Type == typeClaims:
		return w.claims(uid), true
	}
	return types.Entity{}, false
}

func (w *evaluation) resource() *types.Entity {
	r := w.request.Resource
	e := &types.Entity{UID: r.uid}
	if r.vault != "" {
		e.Parents = types.NewEntityUIDSet(types.NewEntityUID(typeVault, types.String(r.vault)))
	}
	if !w.fields {
		return e
	}
	switch r.uid.Type {
	case typeSecret:
		e.Attributes = types.NewRecord(types.RecordMap{"vault": types.String(r.vault), "path": types.String(r.path)})
	case typePipeline, typeLease, typeUpstream:
		e.Attributes = types.NewRecord(types.RecordMap{"vault": types.String(r.vault), "name": types.String(r.path)})
	case typeVault, typeUser, typeWorkload, typeNode:
		e.Attributes = named(string(r.uid.ID))
	}
	return e
}

func named(s string) types.Record {
	return types.NewRecord(types.RecordMap{"name": types.String(s)})
}

func (w *evaluation) claims(uid types.EntityUID) types.Entity {
	tags := make(types.RecordMap, len(w.request.Claims))
	for k, v := range w.request.Claims {
		tags[types.String(k)] = types.String(v)
	}
	return types.Entity{UID: uid, Tags: types.NewRecord(tags)}
}

func (w *evaluation) facts() types.Record {
	facts := types.RecordMap{
		"time":      types.NewDatetime(w.request.Time),
		"method":    types.String(w.request.Method),
		"claims":    types.NewEntityUID(typeClaims, "request"),
		"granted":   types.Boolean(w.request.Granted),
		"foreign":   types.Boolean(w.request.Foreign),
		"confirmed": types.Boolean(w.request.Confirmed),
	}
	if addr := w.request.Addr; addr.IsValid() {
		addr = addr.Unmap().WithZone("")
		if prefix, err := addr.Prefix(addr.BitLen()); err == nil {
			facts["addr"] = types.IPAddr(prefix)
		}
	}
	return types.NewRecord(facts)
}

// roleSets returns the Cedar parents of a user for every combination of roles. The slice is indexed
// by RoleMask.
var roleSets = sync.OnceValue(func() []types.EntityUIDSet {
	sets := make([]types.EntityUIDSet, 1<<len(Roles()))
	for mask := range sets {
		var uids []types.EntityUID
		for i, role := range Roles() {
			if mask&(1<<i) != 0 {
				uids = append(uids, types.NewEntityUID(typeRole, types.String(role)))
			}
		}
		sets[mask] = types.NewEntityUIDSet(uids...)
	}
	return sets
})
