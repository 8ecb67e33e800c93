package fsm_test

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm"
)

var indexRecords = flag.Uint64("index-records", 1<<20,
	"audit records of BenchmarkAuditIndex and BenchmarkAuditDistinct")

// BenchmarkAuditIndex compares the replicated index of the audit log with two indexes that each
// node could build in a separate, local database. One alternative uses the same Bloom filters, and
// the other uses keys sorted by name. One iteration indexes the whole log, so run the benchmark
// with -benchtime 1x.
func BenchmarkAuditIndex(b *testing.B) {
	s, build := benchStore(b, nil, b.TempDir())
	rng := rand.New(rand.NewPCG(1, 1))
	for s.AuditSize() < *indexRecords {
		commands := make([]fsm.Command, 256)
		for i := range commands {
			n := rng.IntN(10_000)
			commands[i] = fsm.Command{Principal: fmt.Sprint("workload/ml/train-", rng.IntN(500)), Audits: []fsm.Audit{
				{Action: "inject", Resource: fmt.Sprintf("team-%d/db/%d", n%100, n), Decision: fsm.Allowed},
			}}
		}
		s.Apply(build.Entry(commands...))
	}
	size := s.AuditSize()&^255 - 256 // count only records that are already in blocks

	// index creates a database and calls `fill` to build an index in it. It reports the CPU time,
	// including compactions, and the size in bytes per audit record.
	index := func(b *testing.B, fill func(*pebble.DB)) *pebble.DB {
		db := must(pebble.Open(b.TempDir(), &pebble.Options{
			DisableWAL: true, MemTableSize: 8 << 20, L0CompactionThreshold: 12, L0StopWritesThreshold: 36,
		}))
		b.Cleanup(func() { must(0, db.Close()) })
		began := cpuTime()
		fill(db)
		must(0, db.Flush())
		b.ReportMetric(float64(cpuTime()-began)/float64(size), "cpu-ns/record")
		b.ReportMetric(float64(must(db.EstimateDiskUsage(nil, []byte{0xff})))/float64(size), "B/record")
		return db
	}
	find := func(in fsm.AuditSpan, resource string) (rows int) {
		for r, err := range s.AuditFind(b.Context(), in, fsm.AuditQuery{Resources: []string{resource}}) {
			must(r, err)
			rows++
		}
		return rows
	}
	search := func(b *testing.B, rows func(resource string) int) {
		for unit, resource := range map[string]string{"rare-ms": "team-7/db/7", "absent-ms": "team-7/absent"} {
			want, times := find(fsm.AuditSpan{To: size}, resource), make([]float64, 9)
			for i := range times {
				began := time.Now()
				if got := rows(resource); got != want {
					b.Fatalf("%s: %d rows, want %d", resource, got, want)
				}
				times[i] = time.Since(began).Seconds() * 1000
			}
			slices.Sort(times)
			b.ReportMetric(times[len(times)/2], unit)
		}
	}
	key := func(name string, first uint64) []byte {
		return binary.BigEndian.AppendUint64([]byte(name+"\x00"), first)
	}

	b.Run("replicated", func(b *testing.B) {
		// load the blocks before measuring, because Apply would already have them in memory
		var filters []func() []byte
		for first := uint64(0); first < size; first += 256 {
			filter, _ := s.ReadBlock(first)
			filters = append(filters, filter)
		}
		index(b, func(db *pebble.DB) {
			for i, filter := range filters {
				must(0, db.Set(key("", uint64(i)*256), filter(), pebble.NoSync))
			}
		})
		search(b, func(resource string) int { return find(fsm.AuditSpan{To: size}, resource) })
	})
	b.Run("filters beside", func(b *testing.B) {
		index(b, func(db *pebble.DB) {
			for first := uint64(0); first < size; first += 256 {
				filter, _ := s.ReadBlock(first)
				must(0, db.Set(key("", first), filter(), pebble.NoSync))
			}
		})
	})
	b.Run("sorted beside", func(b *testing.B) {
		db := index(b, func(db *pebble.DB) {
			for first := uint64(0); first < size; first += 256 {
				_, names := s.ReadBlock(first)
				batch := db.NewBatch()
				for _, name := range slices.Concat(names...) {
					must(0, batch.Set(key(string(name), first), nil, nil))
				}
				must(0, batch.Commit(pebble.NoSync))
				must(0, batch.Close())
			}
		})
		search(b, func(resource string) (rows int) {
			it := must(db.NewIter(&pebble.IterOptions{LowerBound: key(resource, 0), UpperBound: key(resource, size)}))
			defer it.Close()
			for ok := it.Last(); ok; ok = it.Prev() {
				first := binary.BigEndian.Uint64(it.Key()[len(resource)+1:])
				rows += find(fsm.AuditSpan{From: first, To: first + 256}, resource)
			}
			return rows
		})
	})
}

func cpuTime() time.Duration {
	var used syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// Each iteration finds the 97 distinct values that a job has read repeatedly.
func BenchmarkAuditDistinct(b *testing.B) {
	s, build := benchStore(b, nil, b.TempDir())
	audits := make([]fsm.Audit, 97)
	for i := range audits {
		audits[i] = fsm.Audit{
			Action: "inject", Resource: fmt.Sprintf("ml/service-%d/password", i), Decision: fsm.Allowed,
		}
	}
	for s.AuditSize() < *indexRecords {
		s.Apply(build.Entry(fsm.Command{Principal: "workload/ml/train", Audits: audits}))
	}
	query := fsm.AuditQuery{Principals: []string{"workload/ml/train"}, Actions: []string{"inject"}, Distinct: true}
	began := cpuTime()
	for b.Loop() {
		for r, err := range s.AuditFind(b.Context(), fsm.AuditSpan{To: s.AuditSize()}, query) {
			must(r, err)
		}
	}
	b.ReportMetric((cpuTime()-began).Seconds()*1000/float64(b.N), "cpu-ms/op")
}
