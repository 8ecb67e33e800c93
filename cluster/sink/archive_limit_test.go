package sink

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestProofsFromArchivesWaitForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Config{})
		for range cap(e.proving) {
			e.proving <- struct{}{}
		}
		waits := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _, err := e.ProveArchived(ctx, 0, 1)
			return errors.Is(err, context.DeadlineExceeded)
		}
		if !waits() {
			t.Error("a proof ran without a slot")
		}
		if <-e.proving; waits() || len(e.proving) != cap(e.proving)-1 {
			t.Error("a proof did not take and release the free slot")
		}
	})
}
