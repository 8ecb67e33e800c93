package request

import (
	"context"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// AdmissionKey is the context key under which the server stores the Admission of a call.
type AdmissionKey struct{}

// Admission lets a service abort a running call that the server has admitted.
type Admission interface {
	// Abort cancels the call with the reason OVERLOADED and the given text. It does not block.
	Abort(why string)
}

// Slots shares a limited resource, such as open watches, fairly among principals. When the resource
// is exhausted, a principal with low usage can displace the principal with the highest usage, whose
// oldest call is aborted. A few principals therefore cannot lock out the rest.
//
// A delegated (team-managed) vault is treated as one principal, whose limit is the vault's quota.
type Slots struct {
	*limit.Pool
	full string
}

// NewSlots returns Slots with a total capacity of `all` units and a limit of `each` units per
// principal. The `full` argument is the error text that clients get when the resource is exhausted.
func NewSlots(all, each int, full string) Slots { return Slots{limit.NewPool(all, each), full} }

// Acquire reserves `size` units for the call that ctx belongs to. It does not wait: if there is no
// room, it returns a nil slot and an error with the reason OVERLOADED. Call it after authorization,
// and release the slot when the work has ended.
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
