package auth

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestHashLeavesNoMemoryBehind(t *testing.T) {
	held := func() uint64 {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return (m.HeapSys - m.HeapReleased) >> 20
	}
	h, err := NewHasher(Params{Memory: DefaultParams.Memory, Time: 1, Threads: 1}, 1)
	if err != nil {
		t.Fatal(err)
	}
	debug.FreeOSMemory()
	before := held()
	if _, err := h.Verify(t.Context(), "", []byte("a guess")); err != nil {
		t.Fatal(err)
	}
	if after := held(); after > before+16 {
		t.Errorf("the heap holds %d MiB before a hash, and %d MiB after it", before, after)
	}
}
