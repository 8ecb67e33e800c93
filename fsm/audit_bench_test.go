package fsm_test

import (
	"flag"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/fsm"
)

var indexRecords = flag.Uint64("index-records", 1<<20, "audit records of BenchmarkAuditDistinct")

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
