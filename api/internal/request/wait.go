package request

import (
	"context"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// runningCall tracks which limit a unary call counts against: first the limits that all callers
// share, and after WaitForServer the limit of its own account.
type runningCall struct {
	waits   Slots
	release func(finished bool) // frees the call's place in the shared limits
	slot    *limit.Slot         // the call's slot in `waits`; nil before WaitForServer
}

type runningCallKey struct{}

// BeginCall returns the context for the handler of a unary call, and a function to call after the
// handler has returned. `release` frees the call's place in the limits that all callers share. It
// runs exactly once: in WaitForServer, which takes a slot of `waits` instead, or else in `end`.
// Only `end` sets `finished`.
func BeginCall(ctx context.Context, waits Slots, release func(finished bool)) (_ context.Context, end func()) {
	c := &runningCall{waits: waits, release: release}
	return context.WithValue(ctx, runningCallKey{}, c), func() {
		if c.slot == nil {
			c.release(true)
		}
		c.slot.Release()
	}
}

// WaitForServer must be called before a handler waits for a server that a team can control, such as
// a database or DNS server. From then on, the call counts against the share of Limits.ServerWaits
// that belongs to `who`, and no longer against the load shedder. A slow server therefore neither
// fills the shedder nor makes it lower its limit for other callers.
//
// WaitForServer does not block. If the share is used up, it returns an error with the reason
// OVERLOADED. Call it after authorization, from the handler's goroutine. Further calls do nothing.
func WaitForServer(ctx context.Context, who gate.Account) (err error) {
	c, ok := ctx.Value(runningCallKey{}).(*runningCall)
	if !ok || c.slot != nil {
		return nil
	}
	if c.slot, err = c.waits.Acquire(ctx, who, 1); err == nil {
		c.release(false)
	}
	return err
}
