package audit

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
)

// pagedRequest is the request of an audit query (the Search, Who or What method), with its page
// limit and continuation token removed.
type pagedRequest interface {
	proto.Message
	GetSinceUnixMs() int64
	GetUntilUnixMs() int64
	GetBefore() uint64
}

// auditRequest holds the state of one audit query (a call to the Search, Who or What method). Only
// the first page of a query is itself audited.
type auditRequest struct {
	*gate.Result
	ctx  context.Context
	gate *gate.Gate
	call gate.Call
	req  pagedRequest
	// vaults are the vaults whose secret values and workloads the caller may query. It is never
	// empty.
	vaults gate.Vaults
}

// clientClockAhead is the tolerated clock skew: how far a query's start time may be ahead of
// cluster time.
const clientClockAhead = 5 * time.Minute

// beginRequest authorizes an audit query and records it in the audit log. It also checks the length
// of each string in `filters`.
func (s *Service) beginRequest(
	ctx context.Context, t gate.Subject, detail string, req pagedRequest, continuation []byte, filters ...string,
) (*auditRequest, error) {
	if slices.ContainsFunc(filters, func(text string) bool { return len(text) > name.MaxVault+1+name.MaxPath }) {
		return nil, apierror.Invalid("filter", "no record has so long a text")
	}
	if until := req.GetUntilUnixMs(); until != 0 && req.GetSinceUnixMs() >= until {
		return nil, apierror.Invalid("until_unix_ms",
			"no time lies between since and until: until must be later, and a day stands for its beginning")
	}
	call := gate.Call{Subjects: []gate.Subject{t}, Detail: detail}
	res, err := s.gate.Continue(ctx, call, req, continuation)
	if err != nil {
		return nil, err
	}
	if since := req.GetSinceUnixMs(); since > res.Now+clientClockAhead.Milliseconds() {
		// The start time is in the future. Reject it if no record has a timestamp that late.
		// Records with future timestamps can exist if the cluster's clock was once ahead.
		if spans, failed := res.Store.AuditSpans(since, 0); failed == nil && len(spans) == 0 {
			return nil, apierror.Invalid("since_unix_ms", "%s is in the future: the cluster's time is %s",
				request.FormatTime(since), request.FormatTime(res.Now))
		}
	}
	vaults, err := res.Vaults(t.Action, "")
	if err == nil && len(vaults) == 0 {
		err = apierror.New(hizov1.ReasonSuperseded) // the caller's role was revoked meanwhile
	}
	return &auditRequest{Result: res, ctx: ctx, gate: s.gate, call: call, req: req, vaults: vaults}, err
}

// clusterWide reports whether the caller may ask about all vaults.
func (q *auditRequest) clusterWide() bool { return q.vaults.Has("") }

// ownValues returns resource prefixes that match the secret values in the caller's vaults, or nil
// if the caller may query all vaults.
//
// Use the prefixes only to search for records of values being handed out. In other records, the
// resource can be a principal such as "user/alice", which would match the prefix of a vault named
// "user" or "workload".
func (q *auditRequest) ownValues() (prefixes []string) {
	if q.clusterWide() {
		return nil
	}
	for _, vault := range q.vaults {
		prefixes = append(prefixes, vault+"/")
	}
	return prefixes
}

func (q *auditRequest) recheck() (*gate.Attempt, error) {
	return q.gate.Recheck(q.ctx, q.Result, &q.call)
}

// records yields the matching records in the request's time range, newest first, starting at the
// current page.
func (q *auditRequest) records(query fsm.AuditQuery) iter.Seq2[fsm.AuditRecord, error] {
	return auditquery.FindRecords(q.ctx, q.Store, query, q.req.GetSinceUnixMs(), q.req.GetUntilUnixMs(),
		q.req.GetBefore())
}

// fillResultPage builds one page of results. It converts each audit record with the `convert` function,
// which returns the rows, if any. It stops when the page is full or after SearchBudget
// records. The next page starts below the sequence number `next`, which is 0 on the last page.
//
// A record that covers several actions yields several rows, which are never split across pages. A
// page with a single record may therefore exceed the limit.
func fillResultPage[R proto.Message](
	l *request.Limits, asked uint32, records iter.Seq2[fsm.AuditRecord, error],
	convert func(fsm.AuditRecord) []R,
) (rows []R, next uint64, err error) {
	limit, err := l.PageSize(asked)
	if err != nil {
		return nil, 0, err
	}
	budget, page := auditquery.SearchBudget, l.NewPage(limit)
	var seq uint64 // sequence number of the current record
	earlier := 0   // number of rows that came from earlier records
	full := func() bool { return budget <= 0 || len(rows) >= limit }
	for rec, err := range records {
		if err != nil {
			return nil, 0, err
		}
		if rec.Seq != seq {
			if full() {
				return rows, seq, nil
			}
			seq, earlier = rec.Seq, len(rows)
		}
		for _, r := range convert(rec) {
			if !page.Add(proto.Size(r)) {
				if earlier > 0 {
					return rows[:earlier], rec.Seq + 1, nil
				}
				budget = 0 // end the page after this record
			}
			rows = append(rows, r)
		}
		// A record with several parts is yielded as several items, ending with PartNumber 0. End
		// the page only there, so that no record is split.
		if budget--; full() && rec.PartNumber == 0 {
			return rows, rec.Seq, nil
		}
	}
	return rows, 0, nil
}

// finish rechecks the caller's permissions, and returns the continuation token for the next page.
// Before calling it, set the request's Before field to the start of that page. The `gap` result is
// non-nil if records in the requested time range may have been pruned.
func (q *auditRequest) finish() (continuation []byte, gap *hizov1.AuditGap, err error) {
	if _, err := q.recheck(); err != nil {
		return nil, nil, err
	}
	if gap, err = q.prunedGap(); err != nil {
		return nil, nil, err
	}
	if q.req.GetSinceUnixMs() > gap.GetFirstUnixMs() {
		gap = nil
	}
	if q.req.GetBefore() != 0 {
		continuation, err = q.Continuation(q.req)
	}
	return continuation, gap, err
}

// prunedGap returns the sequence number and time of the oldest audit record that has not been
// pruned. It returns nil if no records were pruned.
func (q *auditRequest) prunedGap() (*hizov1.AuditGap, error) {
	first := q.Store.AuditFirst()
	if first == 0 {
		return nil, nil
	}
	for rec, err := range q.Store.AuditRecordsBackward(first, min(first+1, q.Store.AuditSize())) {
		return &hizov1.AuditGap{FirstSequence: first, FirstUnixMs: rec.Time}, err
	}
	return nil, apierror.New(hizov1.ReasonSuperseded) // the record was pruned concurrently
}

// Search returns the records that match all filters, newest first.
func (s *Service) Search(ctx context.Context, asked *hizov1.SearchRequest) (*hizov1.SearchResponse, error) {
	req := proto.CloneOf(asked)
	req.Limit, req.Continuation = 0, nil
	q, err := s.beginRequest(ctx, gate.OnSystem(policy.AuditRead), "search", req, asked.GetContinuation(),
		req.Principal, req.Resource, req.Action, req.Decision, req.Claim, req.AsPipeline)
	if err != nil {
		return nil, err
	}
	query := fsm.AuditQuery{
		Principals: ifGiven(req.Principal), Resources: ifGiven(req.Resource),
		Actions: strings.FieldsFunc(req.Action, func(r rune) bool { return r == ',' }),
		Where: func(rec fsm.AuditRecord) bool {
			return (req.Decision == "" || req.Decision == audit.DecisionText(uint8(rec.Decision))) &&
				(req.AsPipeline == "" || req.AsPipeline == gate.PipelineFromDetail(rec.Detail))
		},
	}
	if req.Before == 0 {
		if err := q.checkSearch(req, query.Actions); err != nil {
			return nil, err
		}
	}
	out, size := &hizov1.SearchResponse{}, q.Store.AuditSize()
	out.Records, out.NextBefore, err = fillResultPage(s.limits, asked.GetLimit(), q.records(query),
		func(rec fsm.AuditRecord) []*hizov1.AuditRecord {
			if req.ReleasesAndDenials && !isReleaseOrDenial(rec) || !hasClaim(q.Result, rec, req.Claim) {
				return nil
			}
			return []*hizov1.AuditRecord{s.recordToProto(q.Result, rec)}
		})
	if err != nil {
		return nil, err
	}
	from, to := max(out.NextBefore, q.Store.AuditFirst()), min(cmp.Or(req.Before, size), size)
	shown := slices.CompactFunc(slices.Clone(out.Records), func(a, b *hizov1.AuditRecord) bool {
		return a.Sequence == b.Sequence
	})
	out.Skipped = new(to - min(to, from+uint64(len(shown))))
	for rec, err := range q.Store.AuditRecordsBackward(min(from, size), min(from+1, size)) {
		if err == nil { // an error only means that the record has just been pruned
			out.ReachedUnixMs = &rec.Time
		}
	}
	req.Before = out.NextBefore
	if out.Continuation, out.Gap, err = q.finish(); err != nil {
		return nil, err
	}
	return out, nil
}

func isReleaseOrDenial(rec fsm.AuditRecord) bool {
	return !auditquery.Succeeded(rec) || auditquery.ReleaseKinds[rec.Action] != "" && auditquery.IsRelease(rec)
}

func ifGiven(filter string) []string {
	if filter == "" {
		return nil
	}
	return []string{filter}
}

// hasClaim reports whether a record has a claim, given as NAME=VALUE. The empty claim matches every
// record.
func hasClaim(res *gate.Result, rec fsm.AuditRecord, claim string) bool {
	if claim == "" {
		return true
	}
	key, want, _ := strings.Cut(claim, "=")
	part, err := res.ReadPrivate(rec)
	have, ok := part.Claims["claim."+key]
	return err == nil && ok && have == want
}
