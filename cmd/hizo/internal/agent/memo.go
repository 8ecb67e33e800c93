package agent

import (
	"context"
	"sync"
	"time"
)

// maxEntries bounds a memo. Above it, a new entry replaces a random one.
const maxEntries = 4096

// memo caches the cluster's responses, so that any number of processes cause one call.
type memo[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]*entry[V]
}

// entry is one call and its response.
type entry[V any] struct {
	began time.Time
	valid context.Context // ends when the response must not be given to later callers
	drop  context.CancelFunc

	ready chan struct{} // closed when value and err are set
	value V
	err   error
}

// get returns the valid entry of a key when it is ready. Without one it calls fetch, which also says how long its response is valid.
// fetch goes on if ctx ends, because others may wait for it. The error is that of ctx, or that of the returned entry.
func (m *memo[K, V]) get(ctx context.Context, key K, fetch func() (V, time.Duration, error)) (*entry[V], error) {
	m.mu.Lock()
	e := m.entries[key]
	if e == nil || e.valid.Err() != nil {
		e = m.add(key)
		go m.fill(key, e, fetch)
	}
	m.mu.Unlock()
	select {
	case <-e.ready:
		return e, e.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// add makes an entry. m.mu is held.
func (m *memo[K, V]) add(key K) *entry[V] {
	if m.entries == nil {
		m.entries = map[K]*entry[V]{}
	}
	for other, e := range m.entries {
		if len(m.entries) < maxEntries {
			break
		}
		e.drop()
		delete(m.entries, other)
	}
	e := &entry[V]{began: time.Now(), ready: make(chan struct{})}
	e.valid, e.drop = context.WithCancel(context.Background())
	m.entries[key] = e
	return e
}

func (m *memo[K, V]) fill(key K, e *entry[V], fetch func() (V, time.Duration, error)) {
	var keep time.Duration
	e.value, keep, e.err = fetch()
	close(e.ready)
	timer := time.AfterFunc(keep, e.drop)
	context.AfterFunc(e.valid, func() {
		timer.Stop()
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.entries[key] == e {
			delete(m.entries, key)
		}
	})
}

// drop ends the entries that are outdated. It shows a call that has no response yet with the zero value.
func (m *memo[K, V]) drop(outdated func(K, V) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, e := range m.entries {
		var value V
		select {
		case <-e.ready:
			value = e.value
		default:
		}
		if outdated(key, value) {
			e.drop()
		}
	}
}

func (m *memo[K, V]) dropAll() { m.drop(func(K, V) bool { return true }) }
