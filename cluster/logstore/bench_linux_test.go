package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

// measure reports the latency of write, and the CPU time of the whole process.
func measure(b *testing.B, write func(i int) error) {
	used := func() int64 {
		var r unix.Rusage
		_ = unix.Getrusage(unix.RUSAGE_SELF, &r)
		return r.Utime.Nano() + r.Stime.Nano()
	}
	var took []time.Duration
	before := used()
	b.ReportAllocs()
	for b.Loop() {
		begin := time.Now()
		if err := write(len(took)); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(begin))
	}
	b.ReportMetric(float64(used()-before)/1e3/float64(b.N), "cpu-µs/op")
	slices.Sort(took)
	b.ReportMetric(float64(took[b.N/2].Microseconds()), "p50-µs")
	b.ReportMetric(float64(took[b.N*99/100].Microseconds()), "p99-µs")
}

// BenchmarkAppend appends entries of the sizes typical for 1 and 64 concurrent clients. The results
// include moving the entries from the journal to bbolt.
func BenchmarkAppend(b *testing.B) {
	for _, size := range []int{400, 12000} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			s, err := Open(filepath.Join(b.TempDir(), "raft.db"), Config{})
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			data := make([]byte, size)
			measure(b, func(i int) error { return s.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: data}) })
		})
	}
}

// BenchmarkSyncedWrite compares the two ways to overwrite three blocks durably.
func BenchmarkSyncedWrite(b *testing.B) {
	const size, slots = 3 * block, 128
	data := make([]byte, size*slots)
	cached, err := os.Create(filepath.Join(b.TempDir(), "file"))
	if err != nil {
		b.Fatal(err)
	}
	defer cached.Close()
	direct, err := openSynced(cached.Name())
	if err != nil {
		b.Fatal(err)
	}
	defer direct.Close()
	if _, err := direct.WriteAt(data, 0); err != nil {
		b.Fatal(err)
	}
	b.Run("direct", func(b *testing.B) {
		measure(b, func(i int) error { _, err := direct.WriteAt(data[:size], int64(i%slots*size)); return err })
	})
	b.Run("fdatasync", func(b *testing.B) {
		measure(b, func(i int) error {
			_, err := cached.WriteAt(data[:size], int64(i%slots*size))
			return errors.Join(err, unix.Fdatasync(int(cached.Fd())))
		})
	})
}
