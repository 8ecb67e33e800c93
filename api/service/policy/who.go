package policy

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// unnamedDraft is the default name of a draft policy, used if the request does not name the draft.
const unnamedDraft = "draft"

// Who lists the principals that can access a secret's value. It requires the cluster-wide
// policy.explain permission.
func (s *Service) Who(ctx context.Context, req *hizov1.WhoCanRequest) (*hizov1.WhoCanResponse, error) {
	resource, field, _ := strings.Cut(strings.TrimPrefix(req.GetResource(), name.Scheme), "#")
	of, err := name.ParseResource(resource)
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]policy.Action{
		"", policy.Reveal, policy.Inject, policy.Connect,
	}, policy.Action(req.GetAction())) {
		return nil, apierror.Invalid("action",
			"the actions that give a value are reveal, inject and connect: name one of them, or none")
	}
	if len(req.GetDraftText()) > s.limits.Policy {
		return nil, apierror.Invalid("draft_text", "a policy has at most %d bytes: split it", s.limits.Policy)
	}
	call := &gate.Call{Subjects: []gate.Subject{
		{Action: policy.PolicyExplain, Resource: policy.System(), Name: resource, Detail: "who can get it"},
	}}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.WhoCanResponse, error) {
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return nil, err
		}
		if err := checkSpelling(a, of, field); err != nil {
			return nil, err
		}
		now, err := a.Policies()
		if err != nil {
			return nil, err
		}
		draft, draftName, err := compileDraft(a.Store, req)
		if err != nil {
			return nil, err
		}
		var paths []*hizov1.AccessPath
		routes := routesTo(a.Store, of, field)
		for _, principal := range allPrincipals(a.Store) {
			q, enabled, err := a.PolicyRequestFor(principal)
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return nil, err
			}
			if !enabled {
				continue
			}
			q.Resource, q.Action = policy.Secret(of.Vault, of.Path), policy.Action(req.GetAction())
			own := pathsOf(now, q, routes)
			if draft != nil {
				own = comparePaths(own, pathsOf(draft, q, routes), draftName)
			}
			paths = append(paths, own...)
		}
		out := &hizov1.WhoCanResponse{}
		out.Paths, out.Omitted = request.MostUrgent(s.limits, paths, func(p *hizov1.AccessPath) bool {
			return p.Change != ""
		})
		return out, nil
	})
}

// checkSpelling returns an error if the secret or field does not exist. Without this check, a typo
// would produce a misleadingly short list of principals.
func checkSpelling(a *gate.Attempt, of name.Resource, field string) error {
	if _, ok := a.Store.Secret(of.Vault, of.Path); !ok {
		return apierror.NotFound("secret %s not found: check its spelling", of)
	}
	if field == "" {
		return nil
	}
	if _, err := name.Field(field); err != nil {
		return err
	}
	current, err := a.OpenDraft(fsm.Ref{Vault: of.Vault, Path: of.Path})
	if err != nil {
		return err
	}
	defer current.Wipe()
	if !slices.Contains(current.Fields(), field) {
		return request.FieldNotFound(of.String(), field)
	}
	return nil
}

// compileDraft compiles the stored policies together with the request's draft policy. It returns
// the compiled set and the draft's name. The set is nil if the request has no draft.
func compileDraft(store *fsm.Store, req *hizov1.WhoCanRequest) (*policy.Set, string, error) {
	n, text := req.GetDraftName(), req.GetDraftText()
	if n == "" && text == "" {
		return nil, "", nil
	}
	exists := func(n string) bool { _, ok := store.Policy(n); return ok }
	if n == "" {
		n = unnamedDraft
		for i := 2; exists(n); i++ {
			n = fmt.Sprint(unnamedDraft, "-", i)
		}
	}
	if err := checkPolicyName(n); err != nil {
		return nil, "", err
	}
	sources := policiesExcept(store, n)
	if text != "" {
		if err := policy.Validate(n, text); err != nil {
			return nil, "", err
		}
		sources = append(sources, policy.Source{Name: n, Text: text})
	} else if !exists(n) {
		return nil, "", apierror.NotFound("policy %s not found: `hizo policy list` shows the names", n)
	}
	set, err := policy.Compile(sources)
	return set, n, err
}

// policiesExcept returns all stored policies except the one named n.
func policiesExcept(store *fsm.Store, n string) (sources []policy.Source) {
	for _, p := range store.Policies() {
		if p.Name != n {
			sources = append(sources, policy.Source{Name: p.Name, Text: p.Text})
		}
	}
	return sources
}

func allPrincipals(store *fsm.Store) (principals []string) {
	for _, u := range store.UsersAfter("") {
		principals = append(principals, "user/"+u.Name)
	}
	for _, w := range store.WorkloadsAfter("") {
		principals = append(principals, "workload/"+w.Name)
	}
	return principals
}

// accessRoute is one way in which a pipeline run can use a secret: by having the value injected, or
// by connecting to an upstream that uses the secret.
type accessRoute struct {
	action   policy.Action
	resource policy.Resource
	// references to list in the response if this route is allowed; empty means any reference
	references []string
	grants     map[string][]*hizov1.AccessPath
}

func routesTo(store *fsm.Store, of name.Resource, field string) []accessRoute {
	routes := []accessRoute{{policy.Inject, policy.Secret(of.Vault,
		of.Path), nil, pipelinePaths(store, func(text string) bool {
		ref, err := name.ParseGrant(text)
		return err == nil && ref.Resource == of && (field == "" || ref.Field == field || ref.Field == name.AllFields)
	})}}
	for _, stored := range grant.UpstreamsWith(store, of, field) {
		u := name.Upstream{Vault: stored.Vault, Name: stored.Name}
		grants := pipelinePaths(store, func(text string) bool {
			ref, err := name.ParseConnectReference(text)
			return err == nil && ref.Upstream == u
		})
		routes = append(routes, accessRoute{
			policy.Connect, grant.UpstreamResource(stored), []string{name.ConnectScheme + u.String()}, grants,
		})
	}
	return routes
}

// pipelinePaths returns an AccessPath for each pipeline that has a reference accepted by the
// `matches` function. The result is keyed by the principals that run the pipelines. Principals of
// the same pipeline share one *AccessPath.
func pipelinePaths(store *fsm.Store, matches func(reference string) bool) map[string][]*hizov1.AccessPath {
	paths := map[string][]*hizov1.AccessPath{}
	for _, p := range store.Pipelines("", "", math.MaxInt) {
		path := &hizov1.AccessPath{Kind: "pipeline", Name: p.Vault + "/" + p.Name}
		for _, v := range p.Variables {
			refs := slices.DeleteFunc(name.References(v.Reference), func(text string) bool { return !matches(text) })
			if len(refs) == 0 {
				continue
			}
			variable := v.Name
			if name.IsAllFields(v.Reference) {
				variable = v.Reference
			}
			path.Variables, path.References = append(path.Variables, variable), append(path.References, refs...)
		}
		if path.References = slices.Compact(slices.Sorted(slices.Values(path.References))); len(path.References) > 0 {
			for _, runner := range grant.Runners(store, &p) {
				paths[runner] = append(paths[runner], path)
			}
		}
	}
	return paths
}

// leavePipelineCommand returns the command that stops one principal from running a pipeline, and
// leaves the pipeline's other users and workloads as they are.
func leavePipelineCommand(pipeline string, p name.Principal) string {
	if p.Kind == name.KindUser {
		return "hizo pipeline disallow " + pipeline + " " + p.String()
	}
	return "hizo pipeline identity remove " + pipeline + " " + p.Name
}

// pathsOf returns the ways in which q.Principal can access a secret. If q.Action is set, it
// considers only that action.
func pathsOf(set *policy.Set, q policy.Request, routes []accessRoute) (paths []*hizov1.AccessPath) {
	asked := q.Action
	reach := func(action policy.Action, granted bool) (policy.Reach, bool) {
		q.Action, q.Granted = action, granted
		r := set.Reach(q)
		return r, r.Possible() && (asked == "" || asked == action)
	}
	add := func(p *hizov1.AccessPath, dependsOn []string) {
		p.Principal, p.Action, p.DependsOn = q.Principal.String(), string(q.Action), request.PolicyNames(dependsOn)
		paths = append(paths, p)
	}
	if r, ok := reach(policy.Reveal, false); ok { // reveal always requires the SecurityEngineer role
		add(&hizov1.AccessPath{
			Kind: "role", Name: policy.SecurityEngineer, RevokeCommand: "hizo role revoke " + policy.SecurityEngineer +
				" " + q.Principal.Name,
		}, r.MaybeForbids)
	}
	for _, route := range routes {
		q.Resource = route.resource
		for _, grant := range route.grants[q.Principal.String()] {
			if r, ok := reach(route.action, true); ok {
				path := proto.CloneOf(grant)
				path.RevokeCommand = leavePipelineCommand(path.Name, q.Principal)
				add(path, r.MaybeForbids)
			}
		}
		if r, ok := reach(route.action, false); ok {
			for _, n := range request.PolicyNames(slices.Concat(r.Permits, r.MaybePermits)) {
				dependsOn := r.MaybeForbids
				if !slices.Contains(request.PolicyNames(r.Permits), n) {
					dependsOn = append(slices.Clone(dependsOn), n)
				}
				add(&hizov1.AccessPath{
					Kind: "policy", Name: n, References: route.references, RevokeCommand: "hizo policy delete " + n,
				}, dependsOn)
			}
		}
	}
	return paths
}

// comparePaths merges two lists of a principal's access paths: before and after a draft policy is
// applied. It marks the paths that the draft adds or removes.
func comparePaths(before, after []*hizov1.AccessPath, draft string) []*hizov1.AccessPath {
	gained, lost := "added", "removed"
	if len(before) == 0 || len(after) == 0 {
		gained, lost = "gains", "loses"
	}
	for _, p := range after {
		i := slices.IndexFunc(before, func(old *hizov1.AccessPath) bool {
			return old.Kind == p.Kind && old.Name == p.Name && slices.Equal(old.References, p.References)
		})
		if i < 0 {
			p.Change = gained
			continue
		}
		if !slices.Equal(before[i].DependsOn, p.DependsOn) || slices.Contains(p.DependsOn, draft) {
			p.Change = "conditions"
		}
		before = slices.Delete(before, i, i+1)
	}
	for _, p := range before {
		p.Change = lost
	}
	return append(after, before...)
}
