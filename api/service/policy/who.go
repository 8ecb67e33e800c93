package policy

import (
	"cmp"
	"context"
	"fmt"
	"maps"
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

// whoBudget limits the CPU time of one page of Who. It counts the principals and pipeline variables
// that are examined, summed over the page's secrets.
const whoBudget = 50_000

// Who lists the principals that can access a secret's value. It requires the policy.explain
// permission in the secret's vault. Jobs of other teams are not listed individually. The response
// shows only the vault share that gives them access. For VAULT/, it returns one page of the
// vault's secrets, each with its principals.
func (s *Service) Who(ctx context.Context, req *hizov1.WhoCanRequest) (*hizov1.WhoCanResponse, error) {
	resource, field, _ := strings.Cut(strings.TrimPrefix(req.GetResource(), name.Scheme), "#")
	of, err := name.ParseResource(resource)
	if vault, path, ok := strings.Cut(req.GetResource(), "/"); ok && path == "" {
		of = name.Resource{Vault: vault}
		_, err = name.Vault(vault)
	}
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]policy.Action{
		"", policy.Reveal, policy.Inject, policy.Connect, policy.Put,
	}, policy.Action(req.GetAction())) {
		return nil, apierror.Invalid("action",
			"the actions are reveal, inject, connect and put: name one of them, or none")
	}
	if len(req.GetDraftText()) > policy.MaxText {
		return nil, apierror.Invalid("draft_text", "a policy has at most %d bytes: split it", policy.MaxText)
	}
	call := &gate.Call{Subjects: []gate.Subject{
		{Action: policy.PolicyExplain, Resource: policy.Vault(of.Vault), Name: resource, Detail: "who can get it"},
	}}
	if req.GetDraftName()+req.GetDraftText() != "" { // policies are cluster-wide
		call.Subjects[0].Resource = policy.System()
	}
	return gate.ReadPage(ctx, s.gate, call, req, func(res *gate.Result) (*hizov1.WhoCanResponse, error) {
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
		visible, err := a.Vaults(policy.PolicyExplain)
		if err != nil {
			return nil, err
		}
		work := 0
		who := func(of name.Resource) (paths []*hizov1.AccessPath, omitted uint32, err error) {
			w := whoQuery{Attempt: a, of: of, asked: policy.Action(req.GetAction())}
			paths = w.findShares(field, visible)
			w.findRoutes(field)
			for _, principal := range w.candidates() {
				who, enabled, err := a.Lookup(principal)
				if err := cmp.Or(err, ctx.Err(), w.err); err != nil {
					return nil, 0, err
				}
				if w.work++; !enabled {
					continue
				}
				own := w.pathsOf(now, who)
				if draft != nil {
					own = comparePaths(own, w.pathsOf(draft, who), draftName)
				}
				paths = append(paths, own...)
			}
			work += w.work
			paths, omitted = request.MostUrgent(s.limits, paths, func(p *hizov1.AccessPath) bool {
				return p.Change != ""
			})
			return paths, omitted, w.err
		}
		out := &hizov1.WhoCanResponse{}
		if of.Path != "" {
			out.Paths, out.Omitted, err = who(of)
			return out, err
		}
		page, last := s.limits.NewPage(s.limits.ListPage), ""
		for _, secret := range a.Store.Secrets(of.Vault, "", req.GetAfter(), s.limits.ListPage+1) {
			item := &hizov1.WhoCanResponse_Secret{Path: secret.Path}
			if item.Paths, item.Omitted, err = who(name.Resource{Vault: of.Vault, Path: secret.Path}); err != nil {
				return nil, err
			}
			if !page.Add(proto.Size(item)) || work > whoBudget && last != "" {
				out.Next = last
				break
			}
			out.Secrets, last = append(out.Secrets, item), secret.Path
		}
		out.Continuation, err = res.PageContinuation(req, out.Next)
		return out, err
	})
}

// checkSpelling returns an error if the secret or field does not exist. Without this check, a typo
// would produce a misleadingly short list of principals.
func checkSpelling(a *gate.Attempt, of name.Resource, field string) error {
	if of.Path == "" {
		if _, ok := a.Store.Vault(of.Vault); !ok {
			return apierror.NotFound("vault %s not found: check its spelling", of.Vault)
		}
		return nil
	}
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

// whoQuery holds the state of a Who call for one secret.
type whoQuery struct {
	*gate.Attempt
	of     name.Resource
	asked  policy.Action // if set, the only action to consider
	vaults gate.Vaults   // the vaults whose jobs might get the secret, and that the caller may see
	routes []accessRoute
	work   int // see whoBudget
	err    error
}

// findShares returns an AccessPath for each vault share that gives access to the secret. It also
// sets w.vaults to the secret's own vault, plus the vaults in `visible` that receive such a share.
func (w *whoQuery) findShares(field string, visible gate.Vaults) (paths []*hizov1.AccessPath) {
	w.vaults = gate.Vaults{w.of.Vault}
	upstreams := grant.UpstreamsWith(w.Store, w.of, field)
	for _, s := range w.Store.SharesGiven(w.of.Vault) {
		action := policy.Inject
		if s.Kind == fsm.ShareUpstream && slices.ContainsFunc(upstreams, func(u fsm.Upstream) bool { return u.Name == s.Name }) {
			action = policy.Connect
		} else if s.Kind != fsm.ShareVault && (s.Kind != fsm.ShareSecret || s.Name != w.of.Path) {
			continue
		}
		if visible.Has(s.With) {
			w.vaults = w.vaults.With(s.With)
		}
		if shared := grant.SharedResource(s.ShareName); w.asked == "" || w.asked == action ||
			w.asked == policy.Connect && s.Kind == fsm.ShareVault && len(upstreams) > 0 {
			paths = append(paths, &hizov1.AccessPath{
				Principal: "vault/" + s.With, Action: string(cmp.Or(w.asked, action)), Kind: "share", Name: s.With,
				References: []string{shared}, RevokeCommand: "hizo vault share remove " + shared + " --with " + s.With,
			})
		}
	}
	return paths
}

// candidates returns all users, and the workloads and groups that might have access.
func (w *whoQuery) candidates() (principals []name.Principal) {
	for n := range w.Store.UsersAfter("") {
		principals = append(principals, name.Principal{Kind: name.KindUser, Name: n})
	}
	for n := range gate.InVaults(w.vaults, "", w.Store.WorkloadsAfter) {
		principals = append(principals, name.Principal{Kind: name.KindWorkload, Name: n})
	}
	var grantees []string
	for _, b := range w.Store.VaultBindings(w.of.Vault) {
		grantees = append(grantees, b.Principal)
	}
	for _, route := range w.routes {
		grantees = slices.AppendSeq(grantees, maps.Keys(route.grants))
	}
	slices.Sort(grantees)
	for _, grantee := range slices.Compact(grantees) {
		if p, _ := name.ParseGrantee(grantee); p.Kind == name.KindGroup {
			principals = append(principals, p)
		}
	}
	return principals
}

// accessRoute is one way in which a pipeline run can use a secret: by having the value injected, or
// by connecting to an upstream that uses the secret.
type accessRoute struct {
	action   policy.Action
	resource policy.Resource
	// references lists the references to show in the response if this route is allowed. An empty
	// list means any reference.
	references []string
	grants     map[string][]*hizov1.AccessPath
}

// findRoutes sets w.routes to the ways in which a pipeline run can use the given field of the
// secret.
func (w *whoQuery) findRoutes(field string) {
	of := w.of
	w.routes = []accessRoute{{policy.Inject, policy.Secret(of.Vault,
		of.Path), nil, w.pipelinePaths(func(text string) bool {
		ref, err := name.ParseGrant(text)
		return err == nil && ref.Resource == of && (field == "" || ref.Field == field || ref.Field == name.AllFields)
	})}}
	for _, stored := range grant.UpstreamsWith(w.Store, of, field) {
		u := name.Upstream{Vault: stored.Vault, Name: stored.Name}
		grants := w.pipelinePaths(func(text string) bool {
			ref, err := name.ParseConnectReference(text)
			return err == nil && ref.Upstream == u
		})
		w.routes = append(w.routes, accessRoute{
			policy.Connect, grant.UpstreamResource(stored), []string{name.ConnectScheme + u.String()}, grants,
		})
	}
}

// pipelinePaths returns an AccessPath for each pipeline that has a reference accepted by the
// `matches` function. The result is keyed by the principals that run the pipelines. Principals of
// the same pipeline share one *AccessPath.
func (w *whoQuery) pipelinePaths(matches func(reference string) bool) map[string][]*hizov1.AccessPath {
	paths := map[string][]*hizov1.AccessPath{}
	for _, p := range gate.InVaults(w.vaults, "", w.Store.PipelinesAfter) {
		path := &hizov1.AccessPath{Kind: "pipeline", Name: p.Vault + "/" + p.Name}
		w.work += len(p.Variables)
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
			for _, runner := range grant.Runners(w.Store, &p) {
				paths[runner] = append(paths[runner], path)
			}
		}
	}
	return paths
}

// leavePipelineCommand returns the CLI command that removes one principal's permission to run a
// pipeline. The command does not affect the pipeline's other users and workloads.
func leavePipelineCommand(pipeline string, who *gate.Caller) string {
	return "hizo pipeline disallow " + pipeline + " " + name.ShellWord(who.Name)
}

// rolePath returns an AccessPath that describes the access granted by a role binding.
func rolePath(b fsm.RoleBinding) *hizov1.AccessPath {
	command := "hizo role revoke " + b.Role + " " + name.ShellWord(strings.TrimPrefix(b.Principal, "user/"))
	if b.Vault != "" {
		command += " --vault " + b.Vault
	}
	if b.Path != "" {
		command += " --path " + b.Path
	}
	return &hizov1.AccessPath{Kind: "role", Name: b.Role, RevokeCommand: command}
}

// pathsOf returns the ways in which a principal can access the secret. The Writer role is included
// although it cannot reveal values. A Writer could change a stored address, and so redirect the
// other values that jobs send to that address.
func (w *whoQuery) pathsOf(set *policy.Set, who *gate.Caller) (paths []*hizov1.AccessPath) {
	secret := policy.Secret(w.of.Vault, w.of.Path)
	reach := func(t gate.Subject, runVault string) (policy.Reach, bool) {
		q, err := w.RequestOf(who, runVault, &t)
		w.err = cmp.Or(w.err, err)
		r := set.Reach(q)
		return r, r.Possible() && (w.asked == "" || w.asked == t.Action)
	}
	add := func(p *hizov1.AccessPath, action policy.Action, dependsOn []string) {
		p.Principal, p.Action, p.DependsOn = who.Name, string(action), request.PolicyNames(dependsOn)
		paths = append(paths, p)
	}
	for _, b := range slices.Concat(w.Store.Roles(who.Name), w.Store.VaultRoles(w.of.Vault, who.Name)) {
		action := policy.Put
		if b.Role == policy.SecurityEngineer && w.asked != policy.Put {
			action = policy.Reveal
		} else if b.Role != policy.SecurityEngineer && b.Role != policy.Writer || b.Path != "" && !secret.IsUnder(b.Path) {
			continue
		}
		if r, ok := reach(gate.Subject{Action: action, Resource: secret}, ""); ok {
			add(rolePath(b), action, r.MaybeForbids)
		}
	}
	for _, route := range w.routes {
		for _, grant := range route.grants[who.Name] {
			t := gate.Subject{Action: route.action, Resource: route.resource, Granted: true}
			if r, ok := reach(t, name.VaultOf(grant.Name)); ok {
				path := proto.CloneOf(grant)
				path.RevokeCommand = leavePipelineCommand(path.Name, who)
				add(path, route.action, r.MaybeForbids)
			}
		}
		if r, ok := reach(gate.Subject{Action: route.action, Resource: route.resource}, ""); ok {
			for _, n := range request.PolicyNames(slices.Concat(r.Permits, r.MaybePermits)) {
				dependsOn := r.MaybeForbids
				if !slices.Contains(request.PolicyNames(r.Permits), n) {
					dependsOn = append(slices.Clone(dependsOn), n)
				}
				add(&hizov1.AccessPath{
					Kind: "policy", Name: n, References: route.references, RevokeCommand: "hizo policy delete " + n,
				}, route.action, dependsOn)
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
