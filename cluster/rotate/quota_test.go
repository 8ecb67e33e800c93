package rotate_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

func (w *fixture) delegate(quota uint32) {
	w.t.Helper()
	d := fsm.Delegation{Vault: "ml", Quota: quota}
	var err error
	if d.MAC, err = w.keys.MAC(1, d.MACDomain(), d.MACBody()); err != nil {
		w.t.Fatal(err)
	}
	w.must(w.do(&d))
}

// A delegated vault uses only the fraction of the 8 workers that its quota allows. All its
// rotations still finish.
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
			w.delegate(quota)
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

// Rotations continue in a vault that has reached its storage quota. Once the vault stores twice its
// quota, a rotation in progress still finishes, but the next rotation waits until there is room.
func TestRotationsCannotMultiplyTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t)
		const quota = 100_000
		w.delegate(1)
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.Grace = 60_000 })
		w.put("large", "password", strings.Repeat("x", quota))
		e := engine(map[string]target.Target{"account": newAccount("first")})
		e.SetMaxBytes(quota)
		defer w.elect(e)()
		run := &fsm.RotationRun{Vault: "ml", Path: "db"}
		w.must(w.do(run))
		w.await("a new value", func() bool { return w.rotation("db").Attempt.State == fsm.RotationPromoted })
		w.put("large", "password", strings.Repeat("x", quota))
		w.await("the first rotation", func() bool { return len(w.history("db")) == 1 })
		w.must(w.do(run))
		w.await("an attempt", func() bool { return w.rotation("db").Tries > 0 || len(w.history("db")) > 1 })
		if r := w.rotation("db"); r.Number != 1 || !strings.Contains(r.Failure, "twice its quota") {
			t.Fatalf("%+v", r)
		}
		w.await("a long backoff", func() bool {
			return time.Until(time.UnixMilli(w.rotation("db").RetryAt)) > 5*time.Minute
		})
		w.must(w.do(&fsm.SecretDestroy{Vault: "ml", Path: "large"}))
		time.Sleep(61 * time.Second) // virtual time
		if r := w.rotation("db"); r.Failure != "" {
			t.Errorf("a minute after the repair: %s", r.Failure)
		}
		w.await("the second rotation", func() bool { return len(w.history("db")) == 2 })
	})
}
