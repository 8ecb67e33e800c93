package rotate_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// A delegated vault uses only its part of the 8 workers, and all its rotations still finish.
func TestQuotaOfWorkers(t *testing.T) {
	for quota, want := range map[uint32]int64{1: 1, 50: 4} {
		synctest.Test(t, func(t *testing.T) {
			const many = 10
			w, s := newFixture(t), newAccount("first")
			var blocked atomic.Int64
			release := make(chan struct{})
			s.fails = func(context.Context, string, target.Attempt) (error, bool) {
				blocked.Add(1)
				<-release
				return nil, false
			}
			d := fsm.Delegation{Vault: "ml", Quota: quota}
			d.MAC, _ = w.keys.MAC(1, d.MACDomain(), d.MACBody())
			w.must(w.do(&d))
			for i := range many {
				w.set(fmt.Sprint(i), "account", func(r *fsm.Rotation) { r.NextRun = time.Now().UnixMilli() })
			}
			defer w.elect(engine(map[string]target.Target{"account": s}))()
			w.await("a call", func() bool { return blocked.Load() > 0 })
			if n := blocked.Load(); n != want {
				t.Errorf("%d workers with a quota of %d%%, want %d", n, quota, want)
			}
			close(release)
			for i := range many {
				w.await("all rotations", func() bool { return len(w.history(fmt.Sprint(i))) > 0 })
			}
		})
	}
}
