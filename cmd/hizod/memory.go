package main

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
)

// minGarbage is the minimum heap growth between garbage collections, in bytes. A node's live heap
// is small, so with Go's default setting a busy node would collect ten times a second.
const minGarbage = 32 << 20

// limitMemory tunes the garbage collector. If GOMEMLIMIT is not set, it sets the soft memory limit
// to three quarters of the available memory. The rest is left for the database and the HSM library.
// If GOGC is not set, it starts paceCollector, which adjusts GOGC after each collection.
func limitMemory() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(availableMemory(os.DirFS("/")) / 4 * 3)
	}
	if os.Getenv("GOGC") == "" {
		paceCollector(struct{}{})
	}
}

// paceCollector sets GOGC for the next garbage collection, and schedules itself to run again after
// that collection.
func paceCollector(struct{}) {
	live := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/scan/globals:bytes"},
		{Name: "/gc/scan/heap:bytes"},
	}
	metrics.Read(live)
	roots := live[1].Value.Uint64() + live[2].Value.Uint64()
	debug.SetGCPercent(gcPercent(roots+live[0].Value.Uint64(), roots+live[3].Value.Uint64()))
	runtime.AddCleanup(new([32]byte), paceCollector, struct{}{})
}

// gcPercent returns the GOGC value for a heap with the given numbers of live and scannable bytes.
// Like Go's default, the value lets the heap double between collections. However, large
// pointer-free buffers do not raise the allowed growth. An example is the 64 MiB buffer used to
// hash a password.
func gcPercent(live, scanned uint64) int {
	garbage := max(minGarbage, min(live, 2*scanned))
	return int(max(1, 100*garbage/max(live, 4<<20))) // the Go runtime treats any smaller heap as 4 MiB
}

// availableMemory returns the memory available to this process, in bytes. That is the machine's
// memory, capped by the limits of the process's cgroups.
func availableMemory(root fs.FS) int64 {
	least := int64(math.MaxInt64)
	lower := func(text string, unit int64) {
		if n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64); err == nil && n > 0 {
			least = min(least, n*unit)
		}
	}
	read := func(name ...string) string {
		b, _ := fs.ReadFile(root, path.Join(name...)) // a missing file sets no limit
		return string(b)
	}
	total, _, _ := strings.Cut(strings.TrimPrefix(read("proc/meminfo"), "MemTotal:"), "kB")
	lower(total, 1<<10)
	for line := range strings.Lines(read("proc/self/cgroup")) {
		_, line, _ = strings.Cut(line, ":")
		controller, group, _ := strings.Cut(strings.TrimSpace(line), ":")
		files := map[string][]string{"": {"memory.max", "memory.high"}, "memory": {"memory.limit_in_bytes"}}[controller]
		dir := path.Join("sys/fs/cgroup", controller)
		for part := range strings.SplitSeq(group, "/") {
			dir = path.Join(dir, part)
			for _, file := range files {
				lower(read(dir, file), 1)
			}
		}
	}
	return least
}
