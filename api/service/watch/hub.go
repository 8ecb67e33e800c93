package watch

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/fsm"
)

// hub reads events from the store on behalf of all watches, and keeps the newest events in a ring
// buffer. When an event matches a watch, the hub wakes the watch, which then reads from the buffer.
// A watch that has fallen too far behind reads from the store instead.
//
// The hub also keeps a separate list of the newest events for each vault. All vaults share the ring
// buffer and the store, so without these lists a burst of events in one vault would evict the
// events of all other vaults.
type hub struct {
	store *fsm.Store

	mu      sync.RWMutex
	ring    []fsm.Event
	from    fsm.Cursor    // cursor just before the first event in the ring
	to      fsm.Cursor    // cursor of the last event in the ring
	count   atomic.Uint64 // incremented for each event and each gap in the events; may be read without mu
	all     map[*subscriber]struct{}
	byTopic map[topic]map[*subscriber]struct{}

	byVault map[string]*vaultEvents // has an entry for each vault with an event after `since`
	since   fsm.Cursor              // cursor at the start of the hub, or after the last gap in the events
}

// vaultEvents holds all events of one vault after the cursor `from`.
type vaultEvents struct {
	from   fsm.Cursor
	events []fsm.Event
}

const (
	hubRing  = 8192 // number of events kept in memory
	hubBatch = 256  // number of events read at a time
	hubVault = 64   // number of events kept in memory for each vault
)

func newHub(store *fsm.Store) *hub {
	at := store.EventsEnd()
	return &hub{
		store: store, from: at, to: at, all: make(map[*subscriber]struct{}),
		byTopic: make(map[topic]map[*subscriber]struct{}), byVault: make(map[string]*vaultEvents), since: at,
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
		h.ring, h.from, h.to, h.since = nil, next, next, next
		clear(h.byVault)
		return false
	}
	for i := range events {
		h.wakeFor(&events[i])
		h.addToVault(&events[i])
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

// addToVault appends an event to its vault's list in h.byVault. h.mu must be held.
func (h *hub) addToVault(e *fsm.Event) {
	v := h.byVault[e.Vault]
	if v == nil {
		v = &vaultEvents{from: h.since}
		h.byVault[e.Vault] = v
	}
	if len(v.events) == hubVault {
		v.from, v.events = v.events[0].At(h.since.History), v.events[1:]
	}
	v.events = append(v.events, *e)
}

// readVaults is like read, but guarantees only the events of the given vaults. Events of other
// vaults may be omitted. `vaults` must not contain duplicates.
func (h *hub) readVaults(at fsm.Cursor, vaults []string) (events []fsm.Event, next fsm.Cursor, ok bool) {
	if events, next, ok = h.newestOf(at, vaults); !ok {
		return h.read(at)
	}
	slices.SortFunc(events, func(a, b fsm.Event) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Ordinal, b.Ordinal))
	})
	if len(events) > hubBatch {
		return events[:hubBatch], events[hubBatch-1].At(at.History), true
	}
	return events, next, true
}

// newestOf returns the events of the given vaults after the cursor `at`, and the cursor to resume
// from. ok is true only if the hub holds all of these events in memory.
func (h *hub) newestOf(at fsm.Cursor, vaults []string) (events []fsm.Event, next fsm.Cursor, ok bool) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if at.History != h.since.History || at.Before(h.since) || h.to.Before(at) {
		return nil, at, false
	}
	for _, vault := range vaults {
		v := h.byVault[vault]
		if v == nil {
			continue
		}
		if at.Before(v.from) {
			return nil, at, false
		}
		i := len(v.events)
		for i > 0 && at.Before(v.events[i-1].At(at.History)) {
			i--
		}
		events = append(events, v.events[i:]...)
	}
	return events, h.to, true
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
