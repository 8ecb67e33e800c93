package audit

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// This file rejects audit queries that contain a mistyped name. Such a query would find nothing,
// and the auditor would wrongly conclude that no access took place. A name is valid if it occurs in
// the cluster's state or in any audit record. If the caller can query only certain vaults, only the
// names in those vaults are considered.

// maxCandidates is the maximum number of known names of one kind to consider when suggesting a
// spelling correction.
const maxCandidates = 10_000

// auditSynonyms maps terms from other tools to those of the audit log.
var auditSynonyms = map[string][]string{
	"read": {"reveal", "inject"}, "get": {"reveal", "inject"}, "export": {"reveal", "audit.export"}, "run": {"inject"},
	"write": {"put"}, "set": {"put"}, "update": {"put"}, "logout": {"token.revoke"}, "decrypt": {"open"},
	"refused": {"denied"}, "rejected": {"denied"}, "forbidden": {"denied"}, "deny": {"denied"},
	"ok": {"allowed"}, "granted": {"allowed"}, "permitted": {"allowed"}, "success": {"allowed"}, "error": {"failed"},
}

// maxTypos is the largest edit distance that still counts as a typo.
const maxTypos = 2

// unknownName returns the error for an unknown filter value, with spelling suggestions. The error
// quotes the value only if it is a synonym or a misspelling of a known value. Any other value might
// be a secret that was pasted by mistake.
func unknownName(filter, word string, known []string) *apierror.Error {
	meant, typos := auditSynonyms[strings.ToLower(word)], 0
	if len(meant) == 0 || !slices.Contains(known, meant[0]) {
		meant, typos = name.Nearest(word, slices.Compact(slices.Sorted(slices.Values(known))))
	}
	next := "check its spelling"
	if len(meant) > 0 {
		next = name.DidYouMean(meant)
	}
	if typos > maxTypos {
		return apierror.Invalid(filter, "no record has the %s that you named: %s", filter, next)
	}
	return apierror.Invalid(filter, "no record has the %s %q: %s", filter, word, next)
}

// checkWord validates a filter that has a fixed set of values.
func checkWord(filter, word string, known ...string) error {
	if word == "" || slices.Contains(known, word) {
		return nil
	}
	return unknownName(filter, word, known)
}

// checkInLog checks that the filter value `word` occurs in the audit log. If `query` finds no
// record, it returns an "unknown name" error with suggestions from `known`.
func (q *auditRequest) checkInLog(filter, word string, query fsm.AuditQuery, known func() []string) error {
	for _, err := range auditquery.FindRecords(q.ctx, q.Store, query, 0, 0, 0) {
		return err
	}
	rejection := unknownName(filter, word, known())
	gap, err := q.prunedGap()
	if gap != nil {
		rejection.Message += fmt.Sprintf(" (Records before %s are only in the archive.)",
			request.FormatTime(gap.FirstUnixMs))
	}
	return cmp.Or(err, error(rejection))
}

func (q *auditRequest) checkSearch(req *hizov1.SearchRequest, actions []string) error {
	for _, action := range actions {
		if !slices.Contains(recordedActions(), action) {
			if err := q.checkInLog("action", action, fsm.AuditQuery{Actions: []string{action}},
				recordedActions); err != nil {
				return err
			}
		}
	}
	return cmp.Or(
		checkWord("decision", req.Decision, "allowed", "denied", "failed"),
		q.checkPrincipal(req.Principal),
		q.checkResource(req.Resource),
		q.checkPipeline(req.AsPipeline),
	)
}

func (q *auditRequest) isPrincipal(principal string) (ok bool) {
	switch kind, who, _ := strings.Cut(principal, "/"); kind {
	case "user":
		_, ok = q.Store.User(who)
	case "workload":
		if q.vaults.Has(name.VaultOf(who)) {
			_, ok = q.Store.Workload(who)
		}
	case "node":
		_, ok = q.Store.Member(who)
	}
	return ok || principal == "anonymous"
}

func (q *auditRequest) checkPrincipal(principal string) error {
	if principal == "" || q.isPrincipal(principal) {
		return nil
	}
	query := fsm.AuditQuery{Principals: []string{principal}}
	if !q.clusterWide() { // a team knows another vault's workload only if it received a shared value
		query.Resources, query.Actions, query.Where = q.ownValues(), auditquery.ReleaseActions(), auditquery.IsRelease
	}
	return q.checkInLog("principal", principal, query, func() (near []string) {
		// The caller may have omitted a prefix such as "user/" or "workload/VAULT/", so also match
		// against the names without their prefixes.
		byName := map[string][]string{}
		known := q.principals()
		if q.isPrincipal("user/" + principal) { // a team's list lacks the members who have no role
			known = append(known, "user/"+principal)
		}
		for _, p := range known {
			for rest, more := p, true; more; _, rest, more = strings.Cut(rest, "/") {
				byName[rest] = append(byName[rest], p)
			}
		}
		names, _ := name.Nearest(principal, slices.Collect(maps.Keys(byName)))
		for _, who := range names {
			near = append(near, byName[who]...)
		}
		return near
	})
}

// principals returns the principal names to use for spelling suggestions. A caller who can query
// only certain vaults gets only the workloads of those vaults, and the users who have a role in
// them.
func (q *auditRequest) principals() (all []string) {
	for n := range gate.InVaults(q.vaults, "", q.Store.WorkloadsAfter) {
		if all = append(all, "workload/"+n); len(all) > maxCandidates {
			break
		}
	}
	if !q.clusterWide() {
		for _, vault := range q.vaults {
			for _, b := range q.Store.VaultBindings(vault) {
				if strings.HasPrefix(b.Principal, "user/") {
					all = append(all, b.Principal)
				}
			}
		}
		return all
	}
	all = append(all, "anonymous")
	for _, m := range q.Store.Members() {
		all = append(all, "node/"+m.ID)
	}
	for _, u := range q.Store.UsersAfter("") {
		if all = append(all, "user/"+u.Name); len(all) > 2*maxCandidates {
			break
		}
	}
	return all
}

// hasValues reports whether a secret, a lease role or a pipeline with the given name exists.
func (q *auditRequest) hasValues(resource string) bool {
	vault, path, _ := strings.Cut(resource, "/")
	_, isSecret := q.Store.Secret(vault, path)
	_, isRole := q.Store.LeaseRole(vault, path)
	_, isPipeline := q.Store.Pipeline(vault, path)
	return isSecret || isRole || isPipeline
}

// resourcesNear returns spelling candidates for a resource: the secrets, pipelines and lease roles
// in the most similar vault.
func (q *auditRequest) resourcesNear(resource string) (all []string) {
	if _, rest, ok := strings.Cut(resource, "://"); ok || strings.ContainsAny(resource, "#@*") { // the name is a hizo:// reference or a pattern
		rest = cmp.Or(rest, resource)
		rest = rest[:strings.IndexAny(rest+"#", "#@*")]
		_, isVault := q.Store.Vault(strings.TrimSuffix(rest, "/"))
		if _, err := name.ParseResource(strings.TrimSuffix(rest, "/")); err == nil || isVault { // suggest only valid names; anything else may be a pasted secret
			return []string{rest}
		}
	}
	vaults := []string(q.vaults)
	if q.clusterWide() {
		vaults = nil
		for _, v := range q.Store.Vaults() {
			vaults = append(vaults, v.Name)
		}
	}
	vault, _, _ := strings.Cut(resource, "/")
	if vaults, _ = name.Nearest(vault, vaults); len(vaults) == 0 {
		return nil
	}
	vault = vaults[0]
	for _, s := range q.Store.Secrets(vault, "", "", maxCandidates) {
		all = append(all, vault+"/"+s.Path)
	}
	for p := range q.Store.PipelinesAfter(vault, "") {
		all = append(all, p)
	}
	for _, r := range q.Store.LeaseRolesAfter(vault, "") {
		all = append(all, vault+"/"+r.Name)
	}
	return all
}

func (q *auditRequest) checkResource(resource string) error {
	vault, path, _ := strings.Cut(resource, "/")
	_, isVault := q.Store.Vault(vault)
	isFolder := isVault && (path == "" || strings.HasSuffix(path, "/") && len(q.Store.Secrets(vault, path, "", 1)) > 0)
	if resource == "" || resource == "cluster" || isFolder || q.Store.Index(fsm.ObjUpstream(vault, path)) != 0 ||
		q.hasValues(resource) || q.isPrincipal(resource) {
		return nil
	}
	return q.checkInLog("resource", resource, fsm.AuditQuery{Resources: []string{resource}}, func() []string {
		if vault != "user" && vault != "workload" && vault != "node" {
			return q.resourcesNear(resource)
		}
		if isVault {
			return append(q.principals(), q.resourcesNear(resource)...)
		}
		return q.principals()
	})
}

func (q *auditRequest) checkPipeline(pipeline string) error {
	vault, path, _ := strings.Cut(pipeline, "/")
	if _, ok := q.Store.Pipeline(vault, path); ok || pipeline == "" {
		return nil
	}
	for _, err := range auditquery.FindRecords(q.ctx, q.Store, fsm.AuditQuery{
		Resources: []string{pipeline}, Actions: []string{string(policy.PipelineDelete)}, Where: auditquery.Succeeded,
	}, 0, 0, 0) {
		return err
	}
	tried := fsm.AuditQuery{
		Where: func(rec fsm.AuditRecord) bool { return gate.PipelineFromDetail(rec.Detail) == pipeline },
	}
	return q.checkInLog("pipeline", pipeline, tried, func() (all []string) {
		for p := range q.Store.PipelinesAfter("", "") {
			all = append(all, p)
		}
		return all
	})
}

func (q *auditRequest) checkWho(req *hizov1.WhoRequest) error {
	if !q.hasValues(req.Resource) {
		vault, upstream, _ := strings.Cut(req.Resource, "/")
		if u, ok := q.Store.Upstream(vault, upstream); ok {
			return apierror.Invalid("resource", "%s is an upstream: ask about its credential, %s/%s", req.Resource,
				vault, cmp.Or(u.LeaseRole, u.Secret))
		}
		// Consider only successful requests. Otherwise an earlier failed request with the same typo
		// would make the name look valid.
		existed := fsm.AuditQuery{Resources: []string{req.Resource}, Where: auditquery.Succeeded,
			Actions: append(auditquery.ReleaseActions(),
				string(policy.Put), string(policy.Destroy), string(policy.PipelineDelete),
				string(policy.LeaseRoleDelete))}
		if err := q.checkInLog("resource", req.Resource, existed, func() []string {
			return q.resourcesNear(req.Resource)
		}); err != nil {
			return err
		}
	}
	vault, path, _ := strings.Cut(req.Resource, "/")
	switch head, ok := q.Store.Secret(vault, path); {
	case req.Version != 0 && !ok:
		return apierror.Invalid("version", "%s is no secret, and only secrets have versions: ask without a version",
			req.Resource)
	case req.Version != 0 && req.Version >= head.Next:
		return apierror.Invalid("version", "%s has no version %d: its newest is %d", req.Resource,
			req.Version, head.Next-1)
	}
	for _, how := range req.How {
		if ways := append(slices.Collect(maps.Values(auditquery.ReleaseKinds)),
			auditquery.HowCompare); !slices.Contains(ways, how) {
			return unknownName("way", how, ways)
		}
	}
	return cmp.Or(q.checkPrincipal(req.Principal), q.checkField(vault, path, req.Field))
}

// checkField checks that a field name is known. The name must occur in a readable version of the
// secret, among a pipeline's variables, or in an audit record.
func (q *auditRequest) checkField(vault, path, field string) error {
	if field == "" {
		return nil
	}
	a, err := q.recheck()
	if err != nil {
		return err
	}
	known := map[string]bool{}
	for _, v := range slices.Backward(q.Store.Versions(vault, path)) {
		if draft, err := a.OpenDraft(fsm.Ref{Vault: vault, Path: path, Version: v.Number}); err == nil {
			for _, f := range draft.Fields() {
				known[f] = true
			}
			draft.Wipe()
		}
		if known[field] {
			return nil
		}
	}
	if _, ok := q.Store.LeaseRole(vault, path); ok {
		known[name.LeaseUsername], known[name.LeasePassword] = true, true
	}
	p, _ := q.Store.Pipeline(vault, path)
	for _, v := range p.Variables {
		if v.Reference == "" {
			known[v.Name] = true
		}
	}
	if known[field] {
		return nil
	}
	named := fsm.AuditQuery{Resources: []string{vault + "/" + path}, Actions: auditquery.ReleaseActions(),
		Where: func(rec fsm.AuditRecord) bool {
			have, _ := auditquery.ReleasedPart(rec.Detail)
			return have == field && auditquery.IsRelease(rec)
		}}
	return q.checkInLog("field", field, named, func() []string { return slices.Collect(maps.Keys(known)) })
}

// recordedActions returns the policy actions and the internal audit actions. The list is used only
// for spelling suggestions, so an action that is missing here can still be searched for.
func recordedActions() []string {
	all := strings.Fields(`access.approve access.enroll approve authenticate authorize backup backup.drop clock.jump cluster.clean-up
		cluster.unseal genesis join keys.retire lease.admin lease.drop level.raise login key-holders.commit recover remove restore
		root.rotate rotation.apply rotation.fail rotation.abandon rotation.grace rotation.promote rotation.retire rotation.stage
		rotation.verify share.release unseal audit.prune sink.enact sink.open sink.skip`)
	for _, a := range policy.Actions() {
		all = append(all, string(a))
	}
	return all
}
