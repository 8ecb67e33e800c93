package pipeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
)

const (
	checkedRuns = 10 // maximum number of recent runs, and of recent denials, in a response
	checkedSpan = 7 * 24 * time.Hour
)

type checkedRun = hizov1.CheckPipelineResponse_Run

// addRuns adds recent runs and denials from the audit log to the response. It includes all calls by
// the pipeline's workloads. A user can run several pipelines, so a user's call is included only if
// its audit record names this pipeline.
func (c *pipelineCheck) addRuns(ctx context.Context) (err error) {
	c.out.Runs, err = c.newestRuns(ctx, fsm.AuditQuery{Where: auditquery.IsRelease},
		func(rec fsm.AuditRecord, _ *checkedRun) string { return fmt.Sprint(rec.Index) })
	if err != nil {
		return err
	}
	rejected := fsm.AuditQuery{Distinct: true, Where: func(rec fsm.AuditRecord) bool {
		return !auditquery.Succeeded(rec) && rec.Outcome != fsm.CodeSuperseded &&
			!strings.HasSuffix(rec.Detail, gate.DeniedTogether)
	}}
	c.out.Denials, err = c.newestRuns(ctx, rejected, func(rec fsm.AuditRecord, run *checkedRun) string {
		c.explain(rec, run)
		return run.Asked + run.Why
	})
	return err
}

// newestRuns returns the newest runs from the audit records that match the query. The describe
// callback may add details to a run, and returns a deduplication key. Runs with the same principal
// and key are listed once.
func (c *pipelineCheck) newestRuns(
	ctx context.Context, query fsm.AuditQuery, describe func(fsm.AuditRecord, *checkedRun) string,
) (runs []*checkedRun, _ error) {
	query.Principals, query.Actions = append(slices.Clone(c.runners), c.Caller.Name), auditquery.ReleaseActions(
		auditquery.HowInject, auditquery.HowOpen, auditquery.HowLease, auditquery.HowConnect)
	if slices.ContainsFunc(c.runners, func(r string) bool { return strings.HasPrefix(r, "group/") }) {
		query.Principals = append(query.Principals, "user/") // any user can be a member
	}
	// Skip the users' runs of other pipelines here, so that they do not use up the search budget.
	matches := query.Where
	query.Where = func(rec fsm.AuditRecord) bool {
		return cmp.Or(gate.PipelineFromDetail(rec.Detail), c.run.Name) == c.run.Name && matches(rec)
	}
	seen, budget := map[[2]string]bool{}, auditquery.SearchBudget
	for rec, err := range auditquery.FindRecords(ctx, c.Store, query,
		max(c.run.Pipeline.Created, c.Now-checkedSpan.Milliseconds()), 0, 0) {
		if err != nil {
			return nil, err
		}
		if !c.isOfPipeline(rec) { // anyone can name the pipeline in a call, which must not hide its runs
			continue
		}
		// A record without a resource only counts rate-limited calls, so it describes no run.
		if rec.Resource != "" {
			run := &checkedRun{TimeUnix: rec.Time / 1000, Principal: rec.Principal, Sequence: rec.Seq}
			if key := [2]string{rec.Principal, describe(rec, run)}; !seen[key] {
				seen[key], runs = true, append(runs, run)
			}
		}
		if budget--; budget == 0 || len(runs) == checkedRuns {
			break
		}
	}
	return runs, nil
}

// isOfPipeline reports whether an audit record found by newestRuns belongs to the pipeline being
// checked.
func (c *pipelineCheck) isOfPipeline(rec fsm.AuditRecord) bool {
	return !strings.HasPrefix(rec.Principal, "user/") ||
		gate.PipelineFromDetail(rec.Detail) == c.run.Name && (rec.Principal == c.Caller.Name || c.isByRunner(rec))
}

// isByRunner reports whether an audit record's principal may run the pipeline, either directly or
// through the group named in the record.
func (c *pipelineCheck) isByRunner(rec fsm.AuditRecord) bool {
	return slices.Contains(c.runners, rec.Principal) || slices.Contains(c.runners, gate.GroupFromDetail(rec.Detail))
}

// allowedAt returns the Raft index at which a user or workload was last allowed to run the pipeline,
// or 0.
func (c *pipelineCheck) allowedAt(principal string) uint64 {
	p := &c.run.Pipeline
	return max(c.Store.Index(fsm.ObjRunner(principal)), c.Store.Index(fsm.ObjPipelineUser(p.Vault, p.Name, principal)))
}

// explain fills in what a denied request asked for, and why it was denied.
func (c *pipelineCheck) explain(rec fsm.AuditRecord, run *checkedRun) {
	what, because, _ := strings.Cut(auditquery.TrimDetail(rec.Detail), ": ")
	part, _ := auditquery.ReleasedPart(what)
	if what == "all fields" {
		part = name.AllFields
	}
	refs, has := grant.References(&c.run.Pipeline), true
	switch run.Asked = rec.Resource; {
	case rec.Action == string(policy.Inject) && part != "":
		run.Asked = name.Scheme + rec.Resource + "#" + part
		has = slices.Contains(refs, run.Asked) || slices.Contains(refs, name.Scheme+rec.Resource+"#"+name.AllFields)
	case strings.HasPrefix(part, auditquery.DetailIDToken):
		run.Asked = part
	case rec.Action == string(policy.Open) && part != "":
		run.Asked = part
		_, has = c.run.Pipeline.Variable(part)
	case rec.Action == string(policy.Lease):
		run.Asked = name.LeaseScheme + rec.Resource
	case rec.Action == string(policy.Connect):
		run.Asked = name.ConnectScheme + cmp.Or(auditquery.UpstreamOf(rec.Detail), rec.Resource)
		has = slices.ContainsFunc(refs, func(ref string) bool { return strings.HasPrefix(ref+"#", run.Asked+"#") })
	case what == auditquery.DetailNoValues:
		run.Asked = c.run.Name
	}
	forbids := slices.DeleteFunc(request.PolicyNames(rec.Policies), func(n string) bool {
		return strings.HasPrefix(n, policy.ShippedPrefix)
	})
	switch {
	case because != "":
		run.Why = strings.TrimPrefix(because, "variable "+part+": ")
	case rec.Outcome != fsm.CodeOK && rec.Decision != fsm.Denied:
		run.Why = "the policies allowed it, but a value of this run could not be read: " +
			audit.OutcomeText(uint8(rec.Outcome))
	case rec.Decision != fsm.Denied:
		run.Why = what
	case slices.Contains(rec.Policies, policy.VaultBoundary):
		run.Why = "at that time its vault did not share it with " + c.run.Pipeline.Vault
	case len(forbids) > 0:
		run.Why = "the policy " + request.Truncate(strings.Join(forbids, ", "), 200) +
			" forbade it: a SecurityEngineer can change that"
	case !c.isByRunner(rec):
		run.Why, run.Missing = "this user is not allowed to run the pipeline: ask a SecurityEngineer", rec.Principal
	case !has:
		run.Why, run.Missing = "the pipeline does not have this: check the spelling, or ask a SecurityEngineer to add it", run.Asked
	case c.allowedAt(rec.Principal) > rec.Index:
		run.Why = "at that time this identity was not allowed to run the pipeline; it is now"
	default:
		run.Why = "at that time the pipeline did not grant it in this form: compare the job's configuration with the variables"
	}
}
