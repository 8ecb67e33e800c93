package fsm

import (
	"strconv"
	"testing"

	"github.com/hizo/hizo/fsm/internal/db"
)

func TestIdleObjectsLeaveTheCache(t *testing.T) {
	const inUse = 50_000
	c := db.NewCache(32 << 20)
	c.Put("idle", nil, 0)
	for i := range db.IdleAfter {
		name := strconv.Itoa(i % inUse)
		if _, known := c.Get(name); !known && i >= inUse {
			t.Fatalf("%s is in use, and has left", name)
		}
		c.Put(name, nil, 0)
	}
	if _, known := c.Get("idle"); known {
		t.Error("the idle object is still there")
	}
}

// The cache stays within its limit, and evicted objects are read from disk again.
func TestCacheIsBounded(t *testing.T) {
	const limit = 10_000
	name := func(i int) string { return string(rune('a'+i%26)) + string(be64(uint64(i))) }
	fill := func() *db.Cache {
		c := db.NewCache(limit)
		for i := range 1000 {
			c.Put(name(i), &Policy{Text: "text"}, 100)
			if c.Size() > limit {
				t.Fatalf("%d bytes of %d", c.Size(), limit)
			}
		}
		return c
	}
	c, n := fill(), 0
	for i := range 1000 {
		if _, known := c.Get(name(i)); known {
			n++
		}
	}
	if n == 0 || n > 50 {
		t.Errorf("%d objects are kept", n)
	}
	c = fill() // refill the cache, because counting the entries marked them all as used
	c.Put("x", &Policy{Name: "1"}, 100)
	for i := range 15 {
		c.Put(string(be64(uint64(i))), nil, 0)
		if o, known := c.Get("x"); !known || o.(*Policy).Name != "1" {
			t.Fatal("what is used all the time left first")
		}
	}
	if o, known := c.Get(string(be64(14))); !known || o != nil {
		t.Error("absence is not remembered")
	}
}
