package auditquery

import (
	"context"
	"iter"

	"github.com/hizo/hizo/fsm"
)

// SearchBudget is the maximum number of audit records that one request examines.
const SearchBudget = 50_000

// FindRecords yields the audit records that match the query, newest first. The arguments `since`
// (inclusive) and `until` (exclusive) bound the time, in Unix milliseconds. The `before` argument
// is an exclusive upper bound on the sequence number. A bound of 0 is ignored.
func FindRecords(
	ctx context.Context, store *fsm.Store, query fsm.AuditQuery, since, until int64, before uint64,
) iter.Seq2[fsm.AuditRecord, error] {
	return func(yield func(fsm.AuditRecord, error) bool) {
		spans, err := store.AuditSpans(since, until)
		if err != nil {
			yield(fsm.AuditRecord{}, err)
			return
		}
		for _, span := range spans {
			if before > 0 {
				span.To = max(span.From, min(span.To, before))
			}
			for rec, err := range store.AuditFind(ctx, span, query) {
				if (err != nil || rec.Time >= since && (until == 0 || rec.Time < until)) && !yield(rec, err) {
					return
				}
			}
		}
	}
}
