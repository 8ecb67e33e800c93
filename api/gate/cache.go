package gate

import (
	"sync"
	"time"

	"github.com/hizo/hizo/fsm"
)

// Size limits of the gate's caches, in bytes. docs/reference/limits.md lists them.
const (
	callersBytes    = 32 << 20
	verdictsBytes   = 32 << 20
	fieldNamesBytes = 4 << 20
)

// cacheAge is the interval at which a cache is cleared. Most entries belong to short-lived tokens,
// so stale entries would otherwise fill the caches.
const cacheAge = time.Minute

// cache is a map with a size limit in bytes. It is safe for concurrent use. It drops all entries
// when it is full or older than cacheAge. Unlike LRU eviction, this needs no exclusive lock for
// reads.
type cache[K comparable, V interface{ size() int }] struct {
	limit int

	mu      sync.RWMutex
	entries map[K]V
	used    int
	begun   time.Time
}

// get returns the entry for k, or the zero value if there is none.
func (c *cache[K, V]) get(k K) V {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.entries[k]
}

func (c *cache[K, V]) put(k K, v V) {
	size := v.size()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(k)
	if c.entries == nil || c.used+size > c.limit || time.Since(c.begun) > cacheAge {
		c.entries, c.used, c.begun = make(map[K]V), 0, time.Now()
	}
	c.entries[k] = v
	c.used += size
}

func (c *cache[K, V]) drop(k K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(k)
}

func (c *cache[K, V]) remove(k K) {
	if old, ok := c.entries[k]; ok {
		c.used -= old.size()
		delete(c.entries, k)
	}
}

func (c *cache[K, V]) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries, c.used = nil, 0
}

// size returns an upper estimate of the memory that c uses as a cache entry, in bytes.
func (c *Caller) size() int {
	n := 1280 + cap(c.private) + readsSize(c.reads) + textsSize(c.Roles...) + textsSize(c.Groups...) +
		textsSize(c.Name, c.Method,
			c.Issuer, c.Binding)
	for name, value := range c.Claims {
		n += 16 + textsSize(name, value)
	}
	return n
}

// size returns an upper estimate of the memory that v uses as a cache entry, in bytes. The resource
// name counts three times, because the cache key holds two more copies. The policy set is not
// counted, because all cache entries share it.
func (v *verdict) size() int {
	return 640 + cap(v.bind) + readsSize(v.reads) + 3*textsSize(v.audit.Resource) + textsSize(v.audit.Detail) +
		textsSize(v.decision.Policies...) + textsSize(v.decision.Errors...)
}

// fieldName identifies a field that is known to exist in some version of a secret.
type fieldName struct{ vault, path, field string }

func (f fieldName) size() int { return 192 + textsSize(f.vault, f.path, f.field) }

func readsSize(reads []fsm.Read) (n int) {
	for _, r := range reads {
		n += textsSize(r.Object)
	}
	return n
}

// textsSize estimates the memory of strings, including headers and allocator rounding.
func textsSize(texts ...string) (n int) {
	for _, s := range texts {
		n += 32 + len(s) + len(s)/8
	}
	return n
}
