// Package memo caches the responses of the cluster for the agent.
package memo

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// maxEntries is the capacity of a Cache. When the cache is full, a new entry evicts a random
// entry.
const maxEntries = 4096

// rejectionTTL is how long a key stays rejected after the limit of RPCs in flight was reached.
const rejectionTTL = time.Second

// Cache caches the cluster's responses and coalesces concurrent requests for the same key into one
// RPC.
type Cache[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]*Entry[V]
	pending atomic.Int32 // RPCs in flight, which outlive their callers and the eviction of their entries
}

// Entry is a cached or in-flight RPC and its response.
type Entry[V any] struct {
	Began time.Time
	Valid context.Context // canceled when the response must no longer be served
	Drop  context.CancelFunc

	ready chan struct{} // closed when Value and err are set
	Value V
	err   error
}

// Get returns the cached entry for the key, and waits if the entry's RPC is still in flight. On a
// cache miss, Get runs the `fetch` callback, which returns a response and its TTL. The callback
// keeps running after ctx is done, because other callers may be waiting for the response.
func (m *Cache[K, V]) Get(ctx context.Context, key K, fetch func() (V, time.Duration, error)) (*Entry[V], error) {
	m.mu.Lock()
	e := m.entries[key]
	if e == nil || e.Valid.Err() != nil {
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
func (m *Cache[K, V]) add(key K) *Entry[V] {
	if m.entries == nil {
		m.entries = map[K]*Entry[V]{}
	}
	for other, e := range m.entries {
		if len(m.entries) < maxEntries {
			break
		}
		e.Drop()
		delete(m.entries, other)
	}
	e := &Entry[V]{Began: time.Now(), ready: make(chan struct{})}
	e.Valid, e.Drop = context.WithCancel(context.Background())
	m.entries[key] = e
	return e
}

func (m *Cache[K, V]) fill(key K, e *Entry[V], fetch func() (V, time.Duration, error)) {
	keep := rejectionTTL
	if m.pending.Add(1) <= maxEntries {
		e.Value, keep, e.err = fetch()
	} else {
		e.err = &client.Error{Reason: hizov1.ReasonOverloaded, Message: "the agent has too many requests in progress"}
	}
	m.pending.Add(-1)
	close(e.ready)
	timer := time.AfterFunc(keep, e.Drop)
	context.AfterFunc(e.Valid, func() {
		timer.Stop()
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.entries[key] == e {
			delete(m.entries, key)
		}
	})
}

// Drop invalidates the entries for which the `outdated` callback returns true. If an entry's RPC is
// still in flight, the callback receives the zero value.
func (m *Cache[K, V]) Drop(outdated func(K, V) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, e := range m.entries {
		var value V
		select {
		case <-e.ready:
			value = e.Value
		default:
		}
		if outdated(key, value) {
			e.Drop()
		}
	}
}

// DropAll invalidates all entries.
func (m *Cache[K, V]) DropAll() { m.Drop(func(K, V) bool { return true }) }
