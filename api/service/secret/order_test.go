package secret

import (
	"fmt"
	"testing"
)

func TestEndedPutsLeaveNoEntries(t *testing.T) {
	puts := newReservations()
	for i := range 10 {
		r, err := puts.reserve(t.Context(), fmt.Sprint(i), false, func() uint32 { return 1 })
		if err != nil {
			t.Fatal(err)
		}
		r.done(i%2 == 0)
	}
	if len(puts.queues) > 0 {
		t.Errorf("%d paths are left", len(puts.queues))
	}
}
