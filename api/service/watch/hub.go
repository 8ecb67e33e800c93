package watch

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/fsm"
)

// hub reads events from the store on behalf of all watches, and keeps the newest events in a ring
// buffer. When an event matches a watch, the hub wakes the watch, which then reads from the buffer.
// A watch that has fallen too far behind reads from the store instead.
type hub struct {
	store *fsm.Store

	mu      sync.RWMutex
	ring    []fsm.Event
	from    fsm.Cursor    // cursor just before the first event in the ring
	to      fsm.Cursor    // cursor of the last event in the ring
	count   atomic.Uint64 // incremented for each event and each gap in the events; may be read without mu
	all     map[*subscriber]struct{}
	byTopic map[topic]map[*subscriber]struct{}
}

const (
	hubRing  = 8192 // number of events kept in memory
	hubBatch = 256  // number of events read at a time
)

func newHub(store *fsm.Store) *hub {
	at := store.EventsEnd()
	return &hub{
		store: store, from: at, to: at, all: make(map[*subscriber]struct{}),
		byTopic: make(map[topic]map[*subscriber]struct{}),
	}
}

// follow copies new events from the store to the ring buffer until ctx is done.
func (h *hub) follow(ctx context.Context) {
	for {
		changed := h.store.Emitted()
		for h.step() {
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// step reads the next events, and reports whether there may be more.
func (h *hub) step() bool {
	// h.to is read without the lock, because only this goroutine writes it
	events, next, ok := h.store.Events(h.to, hubBatch)
	h.mu.Lock()
	defer h.mu.Unlock()
	if !ok { // the store no longer has the next events (after a restore or a very large burst)
		h.wakeEach(h.all)
		h.count.Add(1)
		h.ring, h.from, h.to = nil, next, next
		return false
	}
	for i := range events {
		h.wakeFor(&events[i])
	}
	h.count.Add(uint64(len(events)))
	h.to = next
	if len(events) == 0 {
		return false
	}
	h.ring = append(h.ring, events...)
	if over := len(h.ring) - hubRing; over > hubRing/4 { // trim in batches, not on every event
		h.from = h.ring[over-1].At(next.History)
		h.ring = slices.Clone(h.ring[over:])
	}
	return len(events) == hubBatch
}

// read returns up to hubBatch events after the cursor `at`, and the cursor to resume from. The
// events are shared and must not be modified. If they are no longer stored, ok is false, and the
// watch must resync starting at `next`.
func (h *hub) read(at fsm.Cursor) (events []fsm.Event, next fsm.Cursor, ok bool) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if at.History != h.to.History || at.Before(h.from) {
		return h.store.Events(at, hubBatch)
	}
	i, _ := slices.BinarySearchFunc(h.ring, at, func(e fsm.Event, at fsm.Cursor) int {
		if e.Index < at.Index || e.Index == at.Index && e.Ordinal <= at.Ordinal {
			return -1
		}
		return 1
	})
	events = h.ring[i:]
	if len(events) > hubBatch {
		return events[:hubBatch:hubBatch], events[hubBatch-1].At(at.History), true
	}
	if h.to.Before(at) {
		return nil, at, true // the cursor is ahead of this node's newest event
	}
	return events[:len(events):len(events)], h.to, true
}
