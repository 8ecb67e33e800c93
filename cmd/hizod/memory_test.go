package main

import (
	"testing"
	"testing/fstest"
)

func TestGarbageIsBounded(t *testing.T) {
	for live, want := range map[uint64]uint64{8 << 20: minGarbage, 16 << 20: minGarbage, 200 << 20: 200 << 20} {
		if got := live * uint64(gcPercent(live, live/2)) / 100; got != want {
			t.Errorf("%d live bytes allow %d bytes of garbage, want %d", live, got, want)
		}
	}
}

func TestPasswordHashesAllowNoMoreGarbage(t *testing.T) {
	const live = (32 + 2*64) << 20
	if got := live * gcPercent(live, 16<<20) / 100; got != minGarbage {
		t.Errorf("%d bytes of garbage, want %d", got, minGarbage)
	}
}

func TestAvailableMemory(t *testing.T) {
	for name, c := range map[string]struct {
		cgroup, file, limit string
		want                int64
	}{
		"no limit": {
			"0::/system.slice/hizod.service", "system.slice/hizod.service/memory.max", "max", 8000 << 10,
		},
		"service": {
			"0::/system.slice/hizod.service", "system.slice/hizod.service/memory.high", "5000", 5000,
		},
		"slice": {"0::/system.slice/hizod.service", "system.slice/memory.max", "4000", 4000},
		"another service": {
			"0::/system.slice/hizod.service", "system.slice/other.service/memory.max", "4000", 8000 << 10,
		},
		"container":            {"0::/", "memory.max", "3000", 3000},
		"container, version 1": {"5:cpu:/docker/a\n4:memory:/docker/a", "memory/memory.limit_in_bytes", "2000", 2000},
	} {
		root := fstest.MapFS{
			"proc/meminfo":            {Data: []byte("MemTotal:       8000 kB\nMemFree:        1 kB\n")},
			"proc/self/cgroup":        {Data: []byte(c.cgroup + "\n")},
			"sys/fs/cgroup/" + c.file: {Data: []byte(c.limit + "\n")},
		}
		if got := availableMemory(root); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}
