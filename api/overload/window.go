package overload

import (
	"container/list"
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	// initialWindow keeps many clients that begin together from flooding a node before it can react.
	initialWindow = 8
	// maxWindow is the number of concurrent calls that a node allows on one connection.
	maxWindow = 128
	// successesPerSlot is how many calls must succeed for the window to grow by one.
	successesPerSlot = 16
	// rejectionPause is the average time for which a client sends nothing if its only slot is rejected.
	rejectionPause = 500 * time.Millisecond
)

// Window limits the concurrent calls of a client. While calls are waiting for a slot, the limit grows:
// quickly at first (slow start), and slowly once a node has rejected a call as overloaded. Each such
// rejection lowers it by one, so the limits of all clients add up to what the node admits. Of the
// waiting calls, the newest goes first, because it has the most time left before its deadline.
// A Window is safe for concurrent use.
type Window struct {
	mu         sync.Mutex
	size, used int
	congested  bool // a call has been rejected, which ends slow start
	successes  int
	waiting    list.List // list of chan struct{}, oldest first; a channel is closed to hand over a slot
}

// NewWindow returns a Window in slow start.
func NewWindow() *Window { return &Window{size: initialWindow} }

// Acquire waits for a slot, or returns the error of ctx. After a nil error, the caller must call
// Release.
func (w *Window) Acquire(ctx context.Context) error {
	w.mu.Lock()
	if w.used < w.size {
		w.used++
		w.mu.Unlock()
		return nil
	}
	granted := make(chan struct{})
	position := w.waiting.PushBack(granted)
	w.mu.Unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-granted:
		w.free()
	default:
		w.waiting.Remove(position)
	}
	return ctx.Err()
}

// Release ends a call. The argument says whether a node has rejected the call as overloaded.
func (w *Window) Release(rejected bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !rejected {
		if w.successes++; w.waiting.Len() > 0 && (!w.congested || w.successes >= successesPerSlot) {
			w.successes, w.size = 0, min(maxWindow, w.size+1)
		}
		w.free()
		return
	}
	if w.congested = true; w.size > 1 {
		w.size--
		w.free()
		return
	}
	time.AfterFunc(rejectionPause/2+rand.N(rejectionPause), func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.free()
	})
}

// free returns a slot, and hands the available slots to waiting calls. The caller holds w.mu.
func (w *Window) free() {
	for w.used--; w.used < w.size && w.waiting.Len() > 0; w.used++ {
		close(w.waiting.Remove(w.waiting.Back()).(chan struct{}))
	}
}
