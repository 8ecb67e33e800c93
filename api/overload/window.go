package overload

import (
	"container/list"
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	// initialWindow is a new client's limit on concurrent calls. It is small, so that many clients
	// that start at once cannot flood a node before the node begins to shed load.
	initialWindow = 8
	// maxWindow is the number of concurrent calls that a node allows on one connection.
	maxWindow = 128
	// successesPerSlot is how many calls must succeed, after slow start, for the limit on
	// concurrent calls to grow by one.
	successesPerSlot = 16
	// rejectionPause is the average time for which a client stops sending when a call is rejected
	// and its limit is already down to one concurrent call.
	rejectionPause = 500 * time.Millisecond
)

// Window limits the concurrent calls of a client, like a TCP congestion window. Each running call
// occupies one slot. A Window is safe for concurrent use.
//
// The limit grows while calls are waiting for a slot. It grows quickly at first (slow start), and
// slowly after a node has rejected a call because of overload. Each overload rejection lowers the
// limit by one, so the limits of all clients add up to what the node admits.
//
// The newest waiting call runs first, because it has the most time left before its deadline.
type Window struct {
	mu         sync.Mutex
	size, used int
	congested  bool // a call has been rejected, which ends slow start
	successes  int
	waiting    list.List // list of chan struct{}, oldest first; a channel is closed to hand over a slot
}

// NewWindow returns a Window in slow start.
func NewWindow() *Window { return &Window{size: initialWindow} }

// Acquire blocks until the Window has room for another call. If ctx is done first, it returns ctx's
// error. If Acquire returns nil, the caller must call Release.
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

// Release ends a call that Acquire admitted. `rejected` reports whether a node rejected the call
// because of overload.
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

// free releases one slot, and then gives all unused slots to waiting calls, newest first. The
// caller must hold w.mu.
func (w *Window) free() {
	for w.used--; w.used < w.size && w.waiting.Len() > 0; w.used++ {
		close(w.waiting.Remove(w.waiting.Back()).(chan struct{}))
	}
}
