package fsm

import (
	"strings"
	"sync"
)

// cache holds decoded objects of the committed state, and the names of absent ones. When it is full, the least recently used leave
// first. It never differs from the database: Store.mu says how writers ensure that.
type cache struct {
	mu     sync.Mutex
	byName map[string]*cached
	root   cached // ring: root.next is the most recently used
	used   int
	limit  int
}

// overhead of one entry in bytes: itself, its slot in the map, and what an object takes in memory beyond its encoding.
const overhead = 320

type cached struct {
	name       string
	object     object // nil: known to be absent
	cost       int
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
	if c.root.next != e {
		e.unlink()
		c.push(e)
	}
	return e.object, true
}

// put takes an object in whose encoding has size bytes, or with a nil object the fact that there is none. It ignores kinds
// of objects that the table keeps out.
func (c *cache) put(name string, o object, size int) {
	if kindOf(name).uncached {
		return
	}
	cost := overhead + len(name) + size
	c.mu.Lock()
	defer c.mu.Unlock()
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
	for c.used > c.limit && c.root.prev != &c.root {
		c.remove(c.root.prev)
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
	e.prev, e.next = &c.root, c.root.next
	e.prev.next, e.next.prev = e, e
}

func (e *cached) unlink() {
	e.prev.next, e.next.prev = e.next, e.prev
}
