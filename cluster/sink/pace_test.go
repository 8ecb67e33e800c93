package sink

import (
	"context"
	"testing"
	"time"
)

// If a link is fast enough to deliver one record before the timeout, the batch size must converge
// to a size that does not time out.
func TestPaceAdaptsToTheLink(t *testing.T) {
	var p pace
	for _, perRecord := range []time.Duration{
		30 * time.Millisecond, time.Second, 9 * time.Second, 35 * time.Second, time.Millisecond,
	} {
		for i := range 30 {
			n, took, err := p.limit(), time.Duration(p.limit())*perRecord, error(nil)
			if took >= p.timeout() {
				took, err = p.timeout(), context.DeadlineExceeded
			}
			if p.observe(n, took, err); err != nil && i >= 10 {
				t.Fatalf("%v per record: a batch of %d still times out", perRecord, n)
			}
		}
	}
	if p.limit() != batchRecords || p.timeout() != networkTimeout {
		t.Errorf("a fast link gets batches of %d, and %v for each", p.limit(), p.timeout())
	}
}
