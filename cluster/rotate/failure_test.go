package rotate_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

var (
	errAway     = &target.Error{Message: "the server is away"}
	errDenied   = &target.Error{Message: "permission denied", Err: target.ErrPermanent}
	errNotBegun = &target.Error{
		Message: "permission denied", Err: errors.Join(target.ErrPermanent, target.ErrUnchanged),
	}
)

// onePassword is a fake target on which setting the new password invalidates the old one.
type onePassword struct{ *account }

func (onePassword) HoldsOneValue(map[string]string) bool { return true }

func (s onePassword) Apply(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "apply", a, func() error { s.passwords = map[string]bool{password(a.New): true}; return nil })
}

func (s onePassword) Fence(ctx context.Context, a target.Attempt) error {
	return s.do(ctx, "fence", a, func() error { s.passwords = map[string]bool{password(a.Old): true}; return nil })
}

// rotateNow begins a rotation of ml/db, whose next scheduled run is a month away.
func rotateNow(t *testing.T, to target.Target, options ...fsm.TargetOption) *fixture {
	w := newFixture(t)
	w.put("db", "password", "first")
	w.set("db", "account", func(r *fsm.Rotation) {
		r.Every, r.Grace, r.NextRun, r.Options = 720*time.Hour.Milliseconds(), 60_000, time.Now().UnixMilli(), options
	})
	w.elect(engine(map[string]target.Target{"account": to}))
	return w
}

func pass(d time.Duration) { sleepUntil(time.Now().Add(d)) }

func (w *fixture) ended(want ...fsm.RotationState) {
	w.t.Helper()
	history := w.history("db")
	if len(history) != len(want) {
		w.t.Fatalf("history %+v, want the states %v; the rotation is %+v", history, want, w.rotation("db"))
	}
	for i, h := range history {
		if h.State != want[i] {
			w.t.Errorf("%+v, want state %d", h, want[i])
		}
	}
}

func TestGapIsBounded(t *testing.T) {
	for _, trouble := range []string{"verify fails", "verify hangs", "apply fails after its change"} {
		t.Run(trouble, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newAccount("first")
				s.fails = func(ctx context.Context, call string, a target.Attempt) (error, bool) {
					if !strings.HasPrefix(trouble, call) || password(a.New) != "password-1" {
						return nil, false
					}
					if trouble == "verify hangs" {
						<-ctx.Done()
					}
					return errAway, true
				}
				w := rotateNow(t, onePassword{s})
				if pass(12 * time.Second); !s.logsIn("first") {
					t.Fatal("jobs are still rejected")
				}
				w.ended(fsm.RotationAbandoned)
				pass(7 * time.Minute)
				w.ended(fsm.RotationAbandoned, fsm.RotationRetired)
			})
		})
	}
}

// If a failing rotation prevents jobs from logging in, it is retried only a limited number of
// times. In this test, the secret being rotated is also the admin credential, so the rollback must
// log in with the new password.
func TestGapsDoNotRepeatForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAccount("first")
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			switch {
			case call == "verify" && password(a.New) != "first":
				return errAway, false
			case !s.logsIn(password(a.Admin)):
				return &target.Error{Message: "the administrator is rejected", Err: target.ErrRejected}, false
			}
			return nil, false
		}
		w := rotateNow(t, onePassword{s}, fsm.TargetOption{Name: target.OptionAdmin, Value: "ml/db"})
		pass(5 * time.Hour)
		w.ended(fsm.RotationAbandoned, fsm.RotationAbandoned, fsm.RotationAbandoned, fsm.RotationAbandoned)
	})
}

func TestOldValueIsBackWhenTheServerIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, back := newAccount("first"), time.Now().Add(20*time.Minute)
		s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
			if time.Now().Before(back) {
				return map[string]error{"verify": errRejected, "fence": errAway}[call], false
			}
			return nil, false
		}
		w := rotateNow(t, onePassword{s})
		if sleepUntil(back.Add(2 * time.Second)); !s.logsIn(w.value("db", "password")) {
			t.Fatal("jobs are still rejected")
		}
		if h := w.history("db")[0]; h.State != fsm.RotationAbandoned ||
			!strings.Contains(h.Detail, errRejected.Message) {
			t.Errorf("the history has lost the reason: %+v", h)
		}
	})
}

func TestAbandoningEndsWithoutPermissionToFence(t *testing.T) {
	for response, want := range map[error]fsm.RotationState{
		errNotBegun: fsm.RotationAbandoned, errDenied: fsm.RotationDropped,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newAccount("first")
			s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
				return map[string]error{"apply": response, "fence": errDenied}[call], false
			}
			w := rotateNow(t, onePassword{s})
			pass(time.Second)
			w.ended(want)
		})
	}
}

func TestRotationWaitsForAStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, replayed := newAccount("first"), time.Now().Add(20*time.Minute)
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			if call == "verify" && password(a.New) != "first" && time.Now().Before(replayed) {
				return errRejected, false
			}
			return nil, false
		}
		w := rotateNow(t, s)
		if pass(19 * time.Minute); w.value("db", "password") != "first" {
			t.Error("jobs get a value that the standby rejects")
		}
		pass(20 * time.Minute)
		w.finished(s)
	})
}

// A rotation finishes only if the new password is still valid after the grace period. The test
// invalidates the new password in two ways: by a failover to a server that never received it, and
// by setting another password manually.
func TestFinishedOnlyIfTheNewValueLogsIn(t *testing.T) {
	for _, has := range []string{"first", "by hand"} {
		synctest.Test(t, func(t *testing.T) {
			s := newAccount("first")
			w := rotateNow(t, s)
			pass(time.Second)
			s.mu.Lock()
			s.passwords = map[string]bool{has: true}
			s.mu.Unlock()
			if pass(5 * time.Minute); has == "first" {
				w.finished(s)
				return
			}
			if w.ended(); s.valid() != 1 || s.count("retire") != 0 {
				t.Errorf("calls: %v", s.recordedCalls())
			}
			w.put("db", "password", has)
			w.ended(fsm.RotationDropped)
		})
	}
}

func TestPutEndsAnAttemptThatIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAccount("first")
		var repaired atomic.Bool
		s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
			if repaired.Load() {
				return nil, false
			}
			return map[string]error{"verify": errDenied, "fence": errAway}[call], false
		}
		w := rotateNow(t, onePassword{s})
		pass(time.Minute)
		w.put("db", "password", "by hand")
		w.ended(fsm.RotationDropped)
		calls := len(s.recordedCalls())
		repaired.Store(true)
		pass(time.Hour)
		if v := w.store.Versions("ml", "db"); v[1].Stage != fsm.StageOld || w.value("db", "password") != "by hand" ||
			len(s.recordedCalls()) != calls {
			t.Errorf("versions %+v, later calls %v", v, s.recordedCalls()[calls:])
		}
	})
}

// probed is a fake target.Prober. One of its servers is down until the time in the `back` field,
// and the others stay up.
type probed struct {
	onePassword
	others int
	back   time.Time
}

func (s probed) CountReachable(context.Context, map[string]string) int {
	if time.Now().Before(s.back) {
		return s.others
	}
	return s.others + 1
}

func TestLongOutageDoesNotFloodTheAuditLog(t *testing.T) {
	for others, most := range []int{80, 190} {
		synctest.Test(t, func(t *testing.T) {
			s := probed{onePassword{newAccount("first")}, others, time.Now().Add(time.Hour)}
			s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
				if time.Now().Before(s.back) {
					return map[string]error{"verify": errAway, "fence": errAway}[call], false
				}
				return nil, false
			}
			w := rotateNow(t, s)
			if sleepUntil(s.back.Add(2 * time.Second)); !s.logsIn(w.value("db", "password")) {
				t.Error("jobs are still rejected")
			}
			if tries := s.count("fence"); tries > most {
				t.Errorf("%d tries in an hour, want at most %d", tries, most)
			}
		})
	}
}

func TestOptionsChangeWhileTheValueIsProven(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newAccount("first")
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			if time.Sleep(2 * time.Second); call == "stage" && a.Config["host"] == "other" {
				return errRejected, false
			}
			return nil, false
		}
		w := rotateNow(t, s)
		pass(time.Second)
		w.set("db", "account", withOptions("host=other"))
		if pass(2 * time.Hour); s.count("apply") > 0 {
			t.Errorf("a server was changed at which the old value does not log in: %v", s.recordedCalls())
		}
	})
}
