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

// leastGarbage is how many bytes of garbage a node collects at least in one cycle. Its live heap is small, and each request leaves
// garbage. With Go's default, a busy node would collect ten times a second.
const leastGarbage = 32 << 20

// limitMemory sets the garbage collector, unless GOGC and GOMEMLIMIT do. The heap grows to twice its live size, or by leastGarbage. The
// collector works harder near three quarters of the memory that this process may use. The rest is for the database and the HSM's library.
func limitMemory() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(availableMemory(os.DirFS("/")) / 4 * 3)
	}
	if os.Getenv("GOGC") == "" {
		paceCollector(struct{}{})
	}
}

// paceCollector sets when the next collection begins, and runs again after it.
func paceCollector(struct{}) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/scan/globals:bytes"}}
	metrics.Read(live)
	debug.SetGCPercent(gcPercent(live[0].Value.Uint64() + live[1].Value.Uint64() + live[2].Value.Uint64()))
	runtime.AddCleanup(new([32]byte), paceCollector, struct{}{})
}

// gcPercent returns GOGC for so many live bytes. Go counts a smaller heap as 4 MiB.
func gcPercent(live uint64) int { return int(max(100, 100*leastGarbage/max(live, 4<<20))) }

// availableMemory returns the bytes of the machine's memory, or the lowest limit of this process's control groups (cgroups(7)).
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
