package watch

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/fsm"
)

// hub reads the events of this node's state once for all watches. It keeps the newest events in
// memory. A watch that is further behind reads the store. The hub queues nothing for a watch: it
// wakes those that an event is about (wake.go).
type hub struct {
	store *fsm.Store

	mu      sync.RWMutex
	ring    []fsm.Event
	from    fsm.Cursor    // ring begins after this event
	to      fsm.Cursor    // ring ends with this event
	count   atomic.Uint64 // of events and new beginnings so far; may be read without mu
	all     map[*subscriber]struct{}
	byTopic map[topic]map[*subscriber]struct{}
}

const (
	hubRing  = 8192 // events in memory
	hubBatch = 256  // events read at a time
)

func newHub(store *fsm.Store) *hub {
	at := store.EventsEnd()
	return &hub{store: store, from: at, to: at, all: make(map[*subscriber]struct{}), byTopic: make(map[topic]map[*subscriber]struct{})}
}

// follow runs until ctx ends.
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
	events, next, ok := h.store.Events(h.to, hubBatch) // only this goroutine writes h.to
	h.mu.Lock()
	defer h.mu.Unlock()
	if !ok { // a restore, or very many events at once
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
	if over := len(h.ring) - hubRing; over > hubRing/4 { // now and then, not for every event
		h.from = h.ring[over-1].At(next.History)
		h.ring = slices.Clone(h.ring[over:])
	}
	return len(events) == hubBatch
}

// read returns up to hubBatch events after a cursor, and the cursor to resume from. It returns
// false if those events are gone: then the watch starts over from next. Do not change the events,
// other watches have them too.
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
		return nil, at, true // this node is behind
	}
	return events[:len(events):len(events)], h.to, true
}
