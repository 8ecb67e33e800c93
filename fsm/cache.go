package fsm

import (
	"strings"
	"sync"
)

// cache holds decoded objects of the committed state, and the names of absent ones. When it is
// full, the oldest entries leave, unless they were used meanwhile: these begin at the front again
// (the algorithm "second chance"). So a use changes no other entry. Idle objects leave even if
// there is room. It never differs from the database: Store.mu says how writers ensure that.
type cache struct {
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

// idleAfter is after how many uses of the cache an entry is idle, if none of them was for this
// entry. It is three times the entries that fit into a cache of the default size. Without this
// rule, replaced versions and ended tokens would fill the cache of every node that runs long
// enough.
const idleAfter = 1 << 18

type cached struct {
	name       string
	object     object // nil: known to be absent
	cost       int
	pushed     uint64 // cache.uses when it came to the front
	usedSince  bool
	prev, next *cached
}

func newCache(limit int) *cache {
	c := &cache{byName: make(map[string]*cached), limit: limit}
	c.root.prev, c.root.next = &c.root, &c.root
	return c
}

func (c *cache) get(name string) (o object, known bool) {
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

// put takes an object in whose encoding has size bytes, or with a nil object the fact that there is
// none. It ignores kinds of objects that the table keeps out.
func (c *cache) put(name string, o object, size int) {
	if kindOf(name).uncached {
		return
	}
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
	for c.root.prev != &c.root && (c.used > c.limit || c.uses-c.root.prev.pushed > idleAfter) {
		if last := c.root.prev; last.usedSince {
			last.unlink()
			c.push(last)
		} else {
			c.remove(last)
		}
	}
}

// wrote is put for an object that was just written or deleted.
func (c *cache) wrote(name string, o object, size int) {
	if !kindOf(name).cold {
		c.put(name, o, size)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.byName[name]; e != nil {
		c.remove(e)
	}
}

func (c *cache) remove(e *cached) {
	e.unlink()
	delete(c.byName, e.name)
	c.used -= e.cost
}

// size is about how many bytes are in use.
func (c *cache) size() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.used
}

func (c *cache) push(e *cached) {
	e.pushed, e.usedSince = c.uses, false
	e.prev, e.next = &c.root, c.root.next
	e.prev.next, e.next.prev = e, e
}

func (e *cached) unlink() {
	e.prev.next, e.next.prev = e.next, e.prev
}
