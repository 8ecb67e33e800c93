package watch

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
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
	watches := newMemorySlots()
	for i := range 4096 {
		_, _ = watches.Acquire(t.Context(), gate.Account{Principal: fmt.Sprint(i / 1024)}, 256<<10)
	}
	if all, one := watches.Used(), watches.UsedBy(limit.Principal("0")); all != 192<<20 || one != 48<<20 {
		t.Errorf("watches hold %d bytes, %d of one principal", all, one)
	}
	if _, err := watches.Acquire(t.Context(), gate.Account{Principal: "fifth"}, 256<<10); err != nil || watches.Used() != 192<<20 {
		t.Errorf("a fifth principal: %v, %d bytes in all", err, watches.Used())
	}
}
