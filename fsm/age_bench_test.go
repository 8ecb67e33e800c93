package fsm_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/hizo/hizo/fsm"
)

// BenchmarkLastUse measures the CPU time that tracking last use adds to a release of ten secrets.
// Two stores take turns, so that background load affects both equally. They apply the same
// commands, except that the audit action of one does not count as a use.
//
// The time of last use is usually only read. It is written once a day, which in FirstOfDay happens
// in every release, because each turn takes a day of cluster time.
func BenchmarkLastUse(b *testing.B) {
	b.Run("Usual", func(b *testing.B) { benchLastUse(b, 1, false) })
	b.Run("FirstOfDay", func(b *testing.B) { benchLastUse(b, fsm.MaxClockStep.Milliseconds(), true) })
}

func benchLastUse(b *testing.B, step int64, writes bool) {
	releases := make([][]fsm.Ref, 24*time.Hour/fsm.MaxClockStep+1)
	for i := range releases {
		for j := range 10 {
			releases[i] = append(releases[i], fsm.Ref{Vault: "ml", Path: fmt.Sprint("job-", i, "/secret-", j)})
		}
	}
	// prepare returns a function that applies each release once, and returns the CPU time.
	prepare := func(action string, wantWrites bool) func() time.Duration {
		s, build := benchStore(b, nil, b.TempDir())
		apply := func(c fsm.Command) {
			if r := s.Apply(build.Entry(c)).([]fsm.Result)[0]; r.Code != fsm.CodeOK {
				b.Fatalf("%+v", r)
			}
		}
		var reads []fsm.Command
		for _, refs := range releases {
			c := build.Read("user/alice", refs...)
			c.Request = [16]byte{}
			for i, ref := range refs {
				apply(build.Put(ref.Vault, ref.Path, 1))
				c.Audits[i].Action = action
			}
			apply(c)
			reads = append(reads, c)
		}
		return func() time.Duration {
			began, before := build.Time, cpuTime()
			for _, c := range reads {
				build.Time += step
				apply(c)
			}
			used := cpuTime() - before
			if wrote := s.SecretAge("ml", releases[len(releases)-1][0].Path).Used > began; wrote != wantWrites {
				b.Fatalf("%s: the last use was written: %t", action, wrote)
			}
			return used
		}
	}
	untrackedTurn, trackedTurn := prepare("versions", false), prepare("inject", writes)
	var untracked, tracked time.Duration
	for b.Loop() {
		untracked += untrackedTurn()
		tracked += trackedTurn()
	}
	perRelease := func(d time.Duration) float64 { return d.Seconds() * 1e6 / float64(b.N*len(releases)) }
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(perRelease(untracked), "untracked-cpu-µs")
	b.ReportMetric(perRelease(tracked), "tracked-cpu-µs")
	b.ReportMetric(perRelease(tracked-untracked), "added-cpu-µs")
}
