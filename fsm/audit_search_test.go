package fsm_test

import (
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// After cluster time is set back twice, a search by time still reads exactly the matching records.
func TestAuditSpansAcrossCorrections(t *testing.T) {
	w := clockFixture(t)
	start := w.s.Time()
	bounds := []int64{0, 1}
	for _, hours := range []int64{2, 6, 1, 4, 7, 3, 5} {
		w.moveTime(start + hours*hour)
		w.ok(w.do(nil), w.do(nil))
		bounds = append(bounds, w.s.Time(), w.s.Time()+1)
	}
	for _, since := range bounds {
		for _, until := range bounds {
			spans, err := w.s.AuditSpans(since, until)
			if err != nil {
				t.Fatal(err)
			}
			for r, err := range w.s.AuditRecords(0, w.s.AuditSize()) {
				want := r.Time >= since && (until == 0 || r.Time < until)
				got := slices.ContainsFunc(spans, func(s fsm.AuditSpan) bool { return s.From <= r.Seq && r.Seq < s.To })
				if err != nil || got != want {
					t.Fatalf("%d to %d: %v, but record %d is of %d (%v)", since, until, spans, r.Seq, r.Time, err)
				}
			}
		}
	}
}
