package watch

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
)

func TestPendingHeartbeatsAreBounded(t *testing.T) {
	var b heartbeats
	for i := range 3 * fsm.MaxConsumers {
		b.add(fsm.ConsumerName{ID: fmt.Sprint(i)})
	}
	if len(b.pending) != 2*fsm.MaxConsumers {
		t.Errorf("%d heartbeats wait", len(b.pending))
	}
}

func TestWatchesAreBoundedInBytes(t *testing.T) {
	watches := newStreams(4096, 1024)
	for i := range 4096 {
		_, _ = watches.enter(fmt.Sprint(i/512), 256<<10)
	}
	if watches.count() != 768 || watches.by["0"] != 192 {
		t.Errorf("%d watches of 256 KiB are open, %d of one principal", watches.count(), watches.by["0"])
	}
}

func TestEndedWatchesLeaveNoEntries(t *testing.T) {
	watches := newStreams(1, 1)
	for i := range 10 {
		leave, err := watches.enter(fmt.Sprint(i), 1)
		if err != nil {
			t.Fatal(err)
		}
		leave()
	}
	if len(watches.by) > 0 {
		t.Errorf("%d principals are left", len(watches.by))
	}
}
