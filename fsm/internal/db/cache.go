package db

import (
	"strings"
	"sync"
)

// Cache holds decoded objects of the committed state, and the names of absent ones. When it is
// full, the oldest entries leave, unless they were used meanwhile: these begin at the front again
// (the algorithm "second chance"). So a use changes no other entry. Idle objects leave even if
// there is room. It never differs from the database: Store.mu says how writers ensure that.
type Cache struct {
	mu     sync.Mutex
	byName map[string]*cached
	root   cached // ring: root.next is the front
	used   int
	limit  int
	uses   uint64 // of all entries so far
}

// overhead of one entry in bytes: itself, its slot in the map, and what an object takes in memory
// beyond its encoding.
const overhead = 320

// IdleAfter is after how many uses of the cache an entry is idle, if none of them was for this
// entry. It is three times the entries that fit into a cache of the default size. Without this
// rule, replaced versions and ended tokens would fill the cache of every node that runs long
// enough.
const IdleAfter = 1 << 18

type cached struct {
	name       string
	object     any // nil: known to be absent
	cost       int
	pushed     uint64 // Cache.uses when it came to the front
	usedSince  bool
	prev, next *cached
}

// NewCache returns an empty cache that uses about limit bytes at most.
func NewCache(limit int) *Cache {
	c := &Cache{limit: limit}
	c.Clear()
	return c
}

// Get returns the cached object for name. If known is true and o is nil, the object is absent.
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

// Put takes an object in whose encoding has size bytes, or with a nil object the fact that there is
// none. It ignores kinds of objects that the table keeps out.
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
		name = strings.Clone(name) // it may be part of a whole log record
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

// Size is about how many bytes are in use.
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
