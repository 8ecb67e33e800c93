package fsm

import (
	"context"
	"sync"
)

// Outdated returns a channel that receives a value when any of the objects in `reads` may have
// changed. If one has changed already, the value is sent immediately. Changes to unrelated objects
// do not signal the channel. Call the returned `stop` function to stop watching.
func (s *Store) Outdated(reads ...Read) (outdated <-chan struct{}, stop func()) {
	w := make(waiter, 1)
	s.mu.RLock() // prevents a commit between reading the indexes and registering the waiter
	defer s.mu.RUnlock()
	// Watch every object that indexOf looks up, not only the requested objects. For example, a
	// token is revoked by incrementing its principal's revocation counter, which is a separate
	// object.
	used := &lookups{finder: s}
	for _, r := range reads {
		if indexOf(used, r.Object) != r.Index {
			w.signal()
			return w, func() {}
		}
	}
	s.waiters.add(w, used.names)
	return w, func() { s.waiters.remove(w, used.names) }
}

// WaitOutdated blocks until the object r.Object changes or ctx is done. The object has changed if
// Store.Index no longer returns r.Index for it.
func (s *Store) WaitOutdated(ctx context.Context, r Read) {
	for ctx.Err() == nil && s.Index(r.Object) == r.Index {
		outdated, stop := s.Outdated(r)
		select {
		case <-outdated:
		case <-ctx.Done():
		}
		stop()
	}
}

// lookups wraps a finder and records the keys that are looked up.
type lookups struct {
	finder
	names []string
}

func (l *lookups) lookup(name string) object {
	l.names = append(l.names, name)
	return l.finder.lookup(name)
}

type waiter chan struct{}

func (w waiter) signal() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// waiters tracks the callers of Outdated that are waiting for a change.
type waiters struct {
	mu       sync.Mutex
	byObject map[string]map[waiter]struct{}
}

func (ws *waiters) add(w waiter, objects []string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.byObject == nil {
		ws.byObject = make(map[string]map[waiter]struct{})
	}
	for _, name := range objects {
		if ws.byObject[name] == nil {
			ws.byObject[name] = make(map[waiter]struct{})
		}
		ws.byObject[name][w] = struct{}{}
	}
}

func (ws *waiters) remove(w waiter, objects []string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, name := range objects {
		if delete(ws.byObject[name], w); len(ws.byObject[name]) == 0 {
			delete(ws.byObject, name)
		}
	}
}

// signal wakes the callers that are waiting for any of the given objects.
func (ws *waiters) signal(objects ...string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, name := range objects {
		for w := range ws.byObject[name] {
			w.signal()
		}
	}
}

// signalAll wakes all waiting callers. It is called when a snapshot restore replaces the state.
func (ws *waiters) signalAll() {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, all := range ws.byObject {
		for w := range all {
			w.signal()
		}
	}
}

// broadcast is a notification that wakes all waiting goroutines at once.
type broadcast struct {
	mu   sync.Mutex
	next chan struct{} // nil if nobody is waiting
}

func (b *broadcast) wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

func (b *broadcast) fire() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}
