package fsm

import (
	"strconv"
	"testing"
)

func TestIdleObjectsLeaveTheCache(t *testing.T) {
	const inUse = 50_000
	c := newCache(32 << 20)
	c.put("idle", nil, 0)
	for i := range idleAfter {
		name := strconv.Itoa(i % inUse)
		if _, known := c.get(name); !known && i >= inUse {
			t.Fatalf("%s is in use, and has left", name)
		}
		c.put(name, nil, 0)
	}
	if _, known := c.get("idle"); known {
		t.Error("the idle object is still there")
	}
}
