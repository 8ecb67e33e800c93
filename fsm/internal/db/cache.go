package db

import (
	"strings"
	"sync"
)

// Cache holds decoded objects of the committed state, and also remembers which objects are absent.
// It uses second-chance eviction, so a cache hit only sets a flag on the entry. Entries that stay
// unused are evicted even if the cache is not full (see IdleAfter). Cache is safe for concurrent
// use. The caller keeps it consistent with the database.
type Cache struct {
	mu     sync.Mutex
	byName map[string]*cached
	root   cached // sentinel of the circular list; root.next is the front
	used   int
	limit  int
	uses   uint64 // total number of accesses
}

// overhead is the estimated memory use of a cache entry in bytes, not counting its name and its
// encoded object.
const overhead = 320

// IdleAfter is the limit for idle cache entries. An entry is evicted once the cache has been
// accessed this many times without a use of that entry. The value is three times the number of
// entries that fit in a default-size cache. Evicting idle entries keeps old secret versions and
// expired tokens from filling the cache.
const IdleAfter = 1 << 18

type cached struct {
	name       string
	object     any // nil if the object is known not to exist
	cost       int
	pushed     uint64 // value of Cache.uses when the entry last moved to the front
	usedSince  bool
	prev, next *cached
}

// NewCache returns an empty cache whose memory use is limited to approximately the given number of
// bytes.
func NewCache(limit int) *Cache {
	c := &Cache{limit: limit}
	c.Clear()
	return c
}

// Get returns the cached object with the given name. The `known` result is false on a cache miss. A
// nil object with `known` set to true means that the object does not exist in the database.
func (c *Cache) Get(name string) (o any, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.byName[name]
	if e == nil {
		return nil, false
	}
	c.uses++
	e.usedSince = true
	return e.object, true
}

// Put caches an object, given the size of its encoding in bytes. A nil o records that the object
// does not exist in the database.
func (c *Cache) Put(name string, o any, size int) {
	cost := overhead + len(name) + size
	c.mu.Lock()
	defer c.mu.Unlock()
	c.uses++
	if e := c.byName[name]; e != nil {
		c.used += cost - e.cost
		e.object, e.cost = o, cost
		e.unlink()
		c.push(e)
	} else {
		// Copy the name. It may point into a Raft log record, and would then keep the whole record
		// from being garbage collected.
		name = strings.Clone(name)
		e := &cached{name: name, object: o, cost: cost}
		c.byName[name] = e
		c.push(e)
		c.used += cost
	}
	for c.root.prev != &c.root && (c.used > c.limit || c.uses-c.root.prev.pushed > IdleAfter) {
		if last := c.root.prev; last.usedSince {
			last.unlink()
			c.push(last)
		} else {
			c.remove(last)
		}
	}
}

// Remove evicts the entry for name, if there is one.
func (c *Cache) Remove(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.byName[name]; e != nil {
		c.remove(e)
	}
}

// Clear evicts all entries.
func (c *Cache) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byName, c.used = make(map[string]*cached), 0
	c.root.prev, c.root.next = &c.root, &c.root
}

func (c *Cache) remove(e *cached) {
	e.unlink()
	delete(c.byName, e.name)
	c.used -= e.cost
}

// Size returns the estimated number of bytes in use.
func (c *Cache) Size() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.used
}

func (c *Cache) push(e *cached) {
	e.pushed, e.usedSince = c.uses, false
	e.prev, e.next = &c.root, c.root.next
	e.prev.next, e.next.prev = e, e
}

func (e *cached) unlink() {
	e.prev.next, e.next.prev = e.next, e.prev
}
