package agent

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// maxEntries is the capacity of a memo cache. When the cache is full, a new entry evicts a random
// entry.
const maxEntries = 4096

// memo caches the cluster's responses and coalesces concurrent requests for the same key into one
// RPC.
type memo[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]*entry[V]
	pending atomic.Int32 // RPCs in flight, which outlive their callers and the eviction of their entries
}

// entry is a cached or in-flight RPC and its response.
type entry[V any] struct {
	began time.Time
	valid context.Context // canceled when the response must no longer be served
	drop  context.CancelFunc

	ready chan struct{} // closed when value and err are set
	value V
	err   error
}

// get returns the cached entry for the key, and waits if the entry's RPC is still in flight. On a
// cache miss, get runs the `fetch` callback, which returns a response and its TTL. The callback
// keeps running after ctx is done, because other callers may be waiting for the response.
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

// add creates an entry. The caller must hold m.mu.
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
	keep := keepAtLeast
	if m.pending.Add(1) <= maxEntries {
		e.value, keep, e.err = fetch()
	} else {
		e.err = &client.Error{Reason: hizov1.ReasonOverloaded, Message: "the agent has too many requests in progress"}
	}
	m.pending.Add(-1)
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

// drop invalidates the entries for which the `outdated` callback returns true. If an entry's RPC is
// still in flight, the callback receives the zero value.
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
