package request

import (
	"context"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// AdmissionKey is the context key under which the server stores the Admission of a call.
type AdmissionKey struct{}

// Admission is the server's handle of a running call.
type Admission interface {
	// Abort cancels the call with the reason OVERLOADED and the given text. It does not block.
	Abort(why string)
}

// Slots shares a limited resource, such as open watches, fairly among principals. When all of it is
// in use, the oldest call of the principal that holds most is aborted in favor of a principal that
// holds less. So a few principals cannot lock the others out. A delegated vault counts as one
// principal, and may hold its quota.
type Slots struct {
	*limit.Pool
	full string
}

// NewSlots returns Slots with the capacity `all`, of which one principal may hold `each`. The text
// `full` tells clients what is exhausted.
func NewSlots(all, each int, full string) Slots { return Slots{limit.NewPool(all, each), full} }

// Acquire takes size units for the call of ctx, without waiting. Call it after authorization, and
// release the slot when the work has ended. If there is no room, the error has the reason
// OVERLOADED and the slot is nil.
func (s Slots) Acquire(ctx context.Context, who gate.Account, size int) (*limit.Slot, error) {
	slot, ok := s.TakeWithin(who.Quota(), who.Client(), size, func() {
		if a, ok := ctx.Value(AdmissionKey{}).(Admission); ok {
			a.Abort(s.full)
		}
	})
	if !ok {
		return nil, who.PoolError(s.Pool, size, s.full)
	}
	return slot, nil
}
