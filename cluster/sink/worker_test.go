package sink

import (
	"testing"

	"github.com/hizo/hizo/fsm"
)

// However often a receiver reports a loss, the cursor reaches the end, and each record that the
// receiver accepted before a loss is resent until it has been resent maxResends times.
func TestRewindMakesProgress(t *testing.T) {
	const records = 20
	for _, resend := range []bool{false, true} {
		for _, between := range [][]int{{1}, {2}, {1, 1, 7}, {5, 1}, {records}} { // batches between two losses
			var w worker
			c, next := &w.cursor, &w.cursor.Next
			if resend {
				w.cursor, next = fsm.SinkCursor{Next: records, ResendTo: records}, &c.ResendFrom
			}
			done := func() bool { return *c == fsm.SinkCursor{Next: records} }
			var copies [records]int
			for loss := 0; !done(); loss++ {
				if loss > 10*records {
					t.Fatalf("resend %t, %v: the cursor stays at %+v", resend, between, *c)
				}
				for i := 0; i < between[loss%len(between)] && !done(); i++ {
					w.recent = append(w.recent, sentFrom{SinkCursor: *c})
					copies[*next]++
					if *next++; c.ResendFrom == records {
						c.ResendFrom, c.ResendTo = 0, 0
					}
				}
				w.rewind()
			}
			for seq, n := range copies {
				if n != 1+maxResends {
					t.Errorf("resend %t, %v: record %d was sent %d times", resend, between, seq, n)
				}
			}
		}
	}
}
