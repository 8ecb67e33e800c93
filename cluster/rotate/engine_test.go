package rotate_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

func engine(targets map[string]target.Target) *rotate.Engine {
	return rotate.New(rotate.Config{Targets: targets})
}

// stages are the audit actions that one complete rotation writes.
var stages = []string{
	"rotation.stage", "rotation.apply", "rotation.verify", "rotation.promote", "rotation.grace", "rotation.retire",
}

// finished checks that there was exactly one rotation, and that the server accepts its new value.
func (w *fixture) finished(s *account) {
	w.t.Helper()
	history := w.history("db")
	if len(history) != 1 || history[0].State != fsm.RotationRetired {
		w.t.Fatalf("history: %+v", history)
	}
	actions := slices.DeleteFunc(w.actions("rotation."), func(a string) bool {
		return a == rotate.ActionUse || a == rotate.ActionFail
	})
	if !slices.Equal(actions, stages) {
		w.t.Errorf("on record: %v", actions)
	}
	current := w.value("db", "password")
	if current == "first" || !s.logsIn(current) || s.logsIn("first") || s.valid() != 1 {
		w.t.Errorf("current is %q, the server takes %d passwords", current, s.valid())
	}
	if head, _ := w.store.Secret("ml", "db"); head.Current != 2 || head.Rotating {
		w.t.Errorf("the secret is %+v", head)
	}
}

// While the cluster's disks are full, jobs cannot fetch the new password. The old password must
// stay valid during that time, and for a while afterwards.
func TestFullDisksPostponeTheRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.Grace = 600_000 })
		var full atomic.Bool
		e := engine(map[string]target.Target{"account": s})
		e.SetDiskFull(full.Load)
		defer w.elect(e)()
		time.Sleep(time.Hour)
		w.await("the new value", func() bool { return w.value("db", "password") != "first" })
		full.Store(true)
		time.Sleep(15 * time.Minute)
		full.Store(false)
		time.Sleep(4 * time.Minute)
		if !s.logsIn("first") {
			t.Error("the old password was revoked")
		}
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		w.finished(s)
	})
}

func TestOneRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.Grace = 600_000 })
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		defer stop()
		time.Sleep(time.Hour - time.Second)
		synctest.Wait()
		if calls := s.recordedCalls(); len(calls) != 0 {
			t.Errorf("before its time: %v", calls)
		}
		w.await("the new value", func() bool { return w.value("db", "password") != "first" })
		if !s.logsIn("first") || !s.logsIn(w.value("db", "password")) {
			t.Errorf("in the time of grace the server takes %d passwords", s.valid())
		}
		promoted := time.Now()
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		if d := time.Since(promoted); d < 599*time.Second || d > 602*time.Second {
			t.Errorf("the grace took %v", d)
		}
		w.finished(s)
		if r := w.rotation("db"); r.NextRun-promoted.UnixMilli() > time.Hour.Milliseconds() ||
			r.NextRun <= promoted.UnixMilli() {
			t.Errorf("next run: %v", time.UnixMilli(r.NextRun))
		}
	})
}

func TestRetiresSoonAfterTheLastConsumer(t *testing.T) {
	for moves, limit := range map[time.Duration]time.Duration{
		10 * time.Millisecond: 50 * time.Millisecond, time.Minute: time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newFixture(t)
			w.put("db", "password", "first")
			w.set("db", "account", func(r *fsm.Rotation) {
				r.Wait, r.Deadline, r.NextRun = true, 600_000, time.Now().UnixMilli()
			})
			w.must(w.do(&fsm.ConsumerPut{
				ID: "job", TTL: 120_000, Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 1}},
			}))
			defer w.elect(engine(map[string]target.Target{"account": newAccount("first")}))()
			sleepUntil(time.Now().Add(moves))
			if state := w.rotation("db").Attempt.State; state != fsm.RotationPromoted {
				t.Fatalf("while the consumer uses the old value, the state is %v", state)
			}
			w.must(w.do(&fsm.ConsumerLeave{ID: "job"}))
			sleepUntil(time.Now().Add(limit))
			if len(w.history("db")) != 1 {
				t.Errorf("the consumer left after %v, and %v later the rotation still waits", moves, limit)
			}
		})
	}
}

// The leader crashes or is partitioned between any two steps of a rotation. The next leader
// finishes the same rotation, without repeating a committed step or skipping any step.
func TestEveryGap(t *testing.T) {
	for _, at := range points {
		t.Run(at, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, s := newFixture(t), newAccount("first")
				w.put("db", "password", "first")
				w.set("db", "account", func(r *fsm.Rotation) { r.Grace = 60_000 })
				targets := map[string]target.Target{"account": s}
				first := engine(targets)
				ctx, cancel := context.WithCancel(context.Background())
				dieAt(first, at, cancel)
				term := w.newTerm()
				first.RunLeaderTask(ctx, nil, cluster.NewTerm(leader{w, term}, term, time.Now))
				stop := w.elect(engine(targets))
				w.await("the end", func() bool { return len(w.history("db")) == 1 })
				stop()
				w.finished(s)
				if n := s.count("stage"); n > 2 || n == 2 && at != "called stage" {
					t.Errorf("%d values were made", n)
				}
				if at != "called apply" && s.count("apply") != 1 {
					t.Errorf("applied %d times", s.count("apply"))
				}
			})
		})
	}
}

// A leader is paused between two steps, and another leader finishes the rotation. When the old
// leader resumes, its proposals are rejected because its term is over, and its calls to the target
// change nothing.
func TestPausedLeaderResumes(t *testing.T) {
	for _, at := range []string{
		"before stage", "called stage", "before apply", "called apply", "before verify", "before promote",
		"before grace",
		"before retire", "called retire",
	} {
		t.Run(at, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, s := newFixture(t), newAccount("first")
				w.put("db", "password", "first")
				w.set("db", "account", func(r *fsm.Rotation) { r.Grace = 60_000 })
				targets := map[string]target.Target{"account": s}
				paused := engine(targets)
				stopped, goOn := make(chan struct{}), make(chan struct{})
				var once sync.Once
				paused.SetHook(func(point string) {
					if point == at {
						once.Do(func() { close(stopped); <-goOn })
					}
				})
				stopPaused := w.elect(paused)
				<-stopped
				stop := w.elect(engine(targets))
				w.await("the end", func() bool { return len(w.history("db")) == 1 })
				calls := len(s.recordedCalls())
				close(goOn)
				time.Sleep(time.Minute)
				synctest.Wait()
				if now := s.recordedCalls(); len(now) != calls {
					t.Errorf("the leader of a term that is over called %v", now[calls:])
				}
				stopPaused()
				stop()
				w.finished(s)
			})
		})
	}
}

// When the outcome of a proposal is unknown, the engine reads the state to see whether it was
// applied.
func TestLostResponses(t *testing.T) {
	for _, applies := range []bool{true, false} {
		for _, lost := range []fsm.Body{&fsm.RotationUse{}, &fsm.RotationBegin{}, &fsm.RotationStep{}} {
			t.Run(fmt.Sprintf("%T, applies %t", lost, applies), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, s := newFixture(t), newAccount("first")
					w.put("db", "password", "first")
					w.set("db", "account", nil)
					n := 0
					w.lose = func(body fsm.Body) (error, bool) {
						if reflect.TypeOf(body) != reflect.TypeOf(lost) {
							return nil, false
						}
						if n++; n%2 == 0 {
							return nil, false
						}
						return errLost, applies
					}
					stop := w.elect(engine(map[string]target.Target{"account": s}))
					w.await("the end", func() bool { return len(w.history("db")) == 1 })
					stop()
					w.finished(s)
				})
			})
		}
	}
}

// A failed step is retried with exponential backoff. The stored error contains no secret value.
func TestBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.Every = 30 * 24 * time.Hour.Milliseconds() })
		var mu sync.Mutex
		var at []time.Time
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			mu.Lock()
			defer mu.Unlock()
			if call != "apply" || len(at) == 20 {
				return nil, false
			}
			at = append(at, time.Now())
			// A database driver's error can contain the password, as this one does.
			return fmt.Errorf("ALTER ROLE app PASSWORD '%s': no route to host", password(a.New)), true
		}
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		defer stop()
		w.await("ten tries", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return len(at) >= 10
		})
		r := w.rotation("db")
		if r.Tries < 9 || r.Failure == "" || strings.Contains(r.Failure, "password-1") ||
			r.RetryAt <= time.Now().UnixMilli() || r.FailedAt == 0 {
			t.Errorf("status: %+v", r)
		}
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		mu.Lock()
		defer mu.Unlock()
		for i := 1; i < len(at); i++ {
			want := min(2*time.Second<<(i-1), 15*time.Minute)
			if d := at[i].Sub(at[i-1]); d < want/2 || d > want+2*time.Second {
				t.Errorf("try %d came after %v, want about %v", i+1, d, want)
			}
		}
		w.finished(s)
		if h := w.history("db"); h[0].Failures != 20 {
			t.Errorf("%+v", h[0])
		}
	})
}

// A rotation is aborted only if the server rejects the new value. Before aborting, the engine calls
// the target's Fence method to roll back the change.
func TestAbandoning(t *testing.T) {
	permanent := &target.Error{
		Kind: "account", Step: "apply", Message: "the password is too plain", Err: target.ErrPermanent,
	}
	for _, c := range []struct {
		name  string
		fails func(s *account) func(context.Context, string, target.Attempt) (error, bool)
		state fsm.RotationState
		stage fsm.Stage // expected stage of version 2, the new version
	}{
		{"rejected", func(*account) func(context.Context, string, target.Attempt) (error, bool) {
			return func(_ context.Context, call string, _ target.Attempt) (error, bool) {
				if call == "apply" {
					return permanent, false
				}
				return nil, false
			}
		}, fsm.RotationAbandoned, fsm.StageDestroyed},
		{"rejected, though it took effect and replaced the old one",
			func(s *account) func(context.Context, string, target.Attempt) (error, bool) {
				return func(_ context.Context, call string, a target.Attempt) (error, bool) {
					switch call {
					case "apply":
						s.mu.Lock()
						delete(s.passwords, password(a.Old))
						s.mu.Unlock()
						return permanent, true
					case "fence": // simulate a server that cannot roll back
						s.mu.Lock()
						s.passwords[password(a.New)] = true
						s.mu.Unlock()
						return &target.Error{Message: "done"}, false
					}
					return nil, false
				}
			}, 0, fsm.StagePending},
		{"verified wrong again and again", func(*account) func(context.Context, string, target.Attempt) (error, bool) {
			return func(_ context.Context, call string, a target.Attempt) (error, bool) {
				if call == "verify" && password(a.New) != "first" {
					return errRejected, false
				}
				return nil, false
			}
		}, fsm.RotationAbandoned, fsm.StageDestroyed},
		{"neither value logs in", func(s *account) func(context.Context, string, target.Attempt) (error, bool) {
			return func(_ context.Context, call string, _ target.Attempt) (error, bool) {
				s.mu.Lock()
				clear(s.passwords)
				s.mu.Unlock()
				if call == "apply" {
					return permanent, false
				}
				return nil, false
			}
		}, fsm.RotationDropped, fsm.StageOld},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, s := newFixture(t), newAccount("first")
				w.put("db", "password", "first")
				w.set("db", "account", func(r *fsm.Rotation) { r.Every = 24 * time.Hour.Milliseconds() })
				s.fails = c.fails(s)
				stop := w.elect(engine(map[string]target.Target{"account": s}))
				if c.state == 0 {
					w.await("many tries", func() bool { return s.count("fence") > 5 })
				} else {
					w.await("the end", func() bool { return len(w.history("db")) == 1 })
				}
				stop()
				if h := w.history("db"); c.state != 0 && h[0].State != c.state {
					t.Errorf("history: %+v", h)
				}
				if v := w.store.Versions("ml", "db"); v[1].Stage != c.stage || v[0].Stage != fsm.StageCurrent {
					t.Errorf("versions: %+v", v)
				}
				if r := w.rotation("db"); r.Failure == "" {
					t.Error("status says nothing")
				}
			})
		})
	}
}

// While aborting a rotation, the engine may find that the server accepts the new value and rejects
// the old one. The engine then resumes the rotation.
func TestAbandoningFindsItValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", nil)
		s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
			if call == "apply" {
				s.mu.Lock()
				delete(s.passwords, "first")
				s.mu.Unlock()
				return errRejected, true
			}
			if call == "verify" && s.count("verify") <= 3 {
				// Return a transient error, from which the engine cannot tell whether the old or
				// the new value is valid.
				return &target.Error{Kind: "account", Step: "verify", Message: "the server is away"}, false
			}
			return nil, false
		}
		stop := w.elect(engine(map[string]target.Target{"account": noFence{s}}))
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		stop()
		if h := w.history("db"); h[0].State != fsm.RotationRetired || w.value("db", "password") != "password-1" ||
			!s.logsIn("password-1") {
			t.Errorf("history: %+v", h)
		}
	})
}

// noFence is a fake target whose Fence rolls nothing back.
type noFence struct{ *account }

func (noFence) Fence(context.Context, target.Attempt) error { return nil }

// A hung server blocks only its own rotations, even if the calls to it ignore their context.
func TestHangingTargets(t *testing.T) {
	for _, heeds := range []bool{true, false} {
		t.Run(fmt.Sprintf("heeds its context: %t", heeds), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, s := newFixture(t), newAccount("first")
				free := make(chan struct{})
				var hanging atomic.Int32
				var calls sync.Map // calls that have not returned, by secret path
				s.fails = func(ctx context.Context, call string, a target.Attempt) (error, bool) {
					if call == "apply" && strings.HasPrefix(a.Path, "hangs") {
						hanging.Add(1)
						defer hanging.Add(-1)
						n, _ := calls.LoadOrStore(a.Path, new(atomic.Int32))
						if open := n.(*atomic.Int32).Add(1); open > 1 {
							t.Errorf("%d calls about %s at a time", open, a.Path)
						}
						defer n.(*atomic.Int32).Add(-1)
						if heeds {
							<-ctx.Done()
						} else {
							<-free
						}
						return context.DeadlineExceeded, false
					}
					return nil, false
				}
				for i := range 30 {
					for _, name := range []string{"hangs", "works"} {
						path := fmt.Sprintf("%s-%d", name, i)
						w.put(path, "password", "first")
						w.set(path, "account", nil)
					}
				}
				stop := w.elect(engine(map[string]target.Target{"account": s}))
				time.Sleep(time.Hour)
				start := time.Now()
				w.await("those that work", func() bool {
					for i := range 30 {
						if len(w.history(fmt.Sprintf("works-%d", i))) == 0 {
							return false
						}
					}
					return true
				})
				// The time limit allows for the hung servers. The first call to each of them blocks
				// one of the eight workers until the call times out.
				if d := time.Since(start); d > 8*time.Minute {
					t.Errorf("it took %v", d)
				}
				if n := hanging.Load(); heeds && n > 8 {
					t.Errorf("%d calls hang", n)
				}
				// Once each hung server has failed once, rotations on healthy servers no longer
				// wait behind them.
				w.await("a failure of each that hangs", func() bool {
					for i := range 30 {
						if w.rotation(fmt.Sprintf("hangs-%d", i)).Failure == "" {
							return false
						}
					}
					return true
				})
				start = time.Now()
				w.set("late", "account", func(r *fsm.Rotation) { r.NextRun = time.Now().UnixMilli() })
				w.await("a rotation among those that hang", func() bool { return len(w.history("late")) == 1 })
				if d := time.Since(start); d > time.Minute {
					t.Errorf("it took %v", d)
				}
				close(free)
				stop()
			})
		})
	}
}

// However many servers hang, retries use at most half of the workers. The other half is reserved
// for rotations that have not failed.
func TestRetriesUseHalfOfTheWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const many = 80
		w, s := newFixture(t), newAccount("first")
		s.fails = func(ctx context.Context, call string, a target.Attempt) (error, bool) {
			if call == "apply" && strings.HasPrefix(a.Path, "hangs") {
				<-ctx.Done()
				return context.DeadlineExceeded, false
			}
			return nil, false
		}
		for i := range many {
			w.set(fmt.Sprintf("hangs-%d", i), "account", nil)
		}
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		defer stop()
		w.await("two failures of most", func() (all bool) {
			n := 0
			for i := range many {
				if w.rotation(fmt.Sprintf("hangs-%d", i)).Tries >= 2 {
					n++
				}
			}
			return n > many*9/10
		})
		for i := range 5 {
			late, start := fmt.Sprintf("late-%d", i), time.Now()
			w.set(late, "account", func(r *fsm.Rotation) { r.NextRun = time.Now().UnixMilli() })
			w.await("a rotation among those that hang", func() bool { return len(w.history(late)) == 1 })
			if d := time.Since(start); d > 5*time.Second {
				t.Errorf("it took %v", d)
			}
		}
	})
}

// A lagging replica may reject the new value at first. That must not abort the rotation.
func TestVerifiedLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", nil)
		s.fails = func(_ context.Context, call string, _ target.Attempt) (error, bool) {
			if call == "verify" && s.count("verify") < 3 {
				return errRejected, false
			}
			return nil, false
		}
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		stop()
		w.finished(s)
		if h := w.history("db"); h[0].Failures != 2 {
			t.Errorf("%+v", h[0])
		}
	})
}

// A panic in a target is treated as a failed step, and the panic message is not shown.
func TestPanickingTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", nil)
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			if call == "apply" && s.count("apply") < 4 {
				panic(password(a.New))
			}
			return nil, false
		}
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		w.await("a failure", func() bool { return w.rotation("db").Failure != "" })
		if f := w.rotation("db").Failure; strings.Contains(f, "password-1") {
			t.Error(f)
		}
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		stop()
		w.finished(s)
	})
}

func TestSchedules(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) { // the fake clock starts at 2000-01-01 00:00 UTC
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		at := func(hour, minute int) time.Time { return time.Date(2000, 1, 1, hour, minute, 0, 0, berlin) }
		w.set("db", "account", func(r *fsm.Rotation) {
			r.Every, r.Cron, r.Zone, r.NextRun = 0, "30 * * * *", "Europe/Berlin", at(2, 30).UnixMilli()
		})
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		sleepUntil(at(6, 0))
		history := w.history("db")
		if len(history) != 4 {
			t.Fatalf("history: %+v", history)
		}
		for i, h := range history {
			if d := time.UnixMilli(h.Started).Sub(at(i+2, 30)); d < 0 || d > 2*time.Second {
				t.Errorf("rotation %d began at %v", i+1, time.UnixMilli(h.Started).In(berlin))
			}
		}
		stop()

		// There is no leader for three hours. The next leader runs a single rotation for all those
		// that were missed, and then follows the schedule again.
		sleepUntil(at(9, 0))
		stop = w.elect(engine(map[string]target.Target{"account": s}))
		sleepUntil(at(9, 29))
		if n := len(w.history("db")); n != 5 {
			t.Errorf("%d rotations, want 5", n)
		}
		sleepUntil(at(10, 0))
		if n := len(w.history("db")); n != 6 {
			t.Errorf("%d rotations, want 6", n)
		}

		// While the schedule is paused, the secret is rotated only on a user's request.
		w.must(w.do(&fsm.RotationPause{Vault: "ml", Path: "db", Paused: true}))
		sleepUntil(at(12, 0))
		if n := len(w.history("db")); n != 6 {
			t.Errorf("%d rotations while it is paused", n-6)
		}
		asked := time.Now()
		if r := w.must(w.do(&fsm.RotationRun{Vault: "ml", Path: "db"})); r.Version != 7 {
			t.Errorf("attempt %d was asked for", r.Version)
		}
		w.await("it", func() bool { return len(w.history("db")) == 7 })
		if h := w.history("db")[6]; !h.Requested || time.UnixMilli(h.Started).Sub(asked) > time.Second {
			t.Errorf("%+v", h)
		}
		w.must(w.do(&fsm.RotationPause{Vault: "ml", Path: "db", NextRun: at(14, 30).UnixMilli()}))
		sleepUntil(at(15, 0))
		if n := len(w.history("db")); n != 8 {
			t.Errorf("%d rotations after it was resumed, want 8", n)
		}
		stop()
	})
}

func sleepUntil(at time.Time) {
	time.Sleep(time.Until(at))
	synctest.Wait()
}

// If a rotation record was tampered with on disk, no secret is sent to any server.
func TestForgedSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.NextRun = time.Now().Add(time.Minute).UnixMilli() })
		forged := w.rotation("db")
		forged.Options = fsm.TargetOptions{{Name: "host", Value: "db.example.net"}}
		w.must(w.do(&fsm.RotationSet{Rotation: forged}))
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		time.Sleep(time.Hour)
		synctest.Wait()
		stop()
		if len(s.recordedCalls()) != 0 || !strings.Contains(w.rotation("db").Failure, "outside the cluster") {
			t.Errorf("calls %v, status %q", s.recordedCalls(), w.rotation("db").Failure)
		}
	})
}

// Every secret value that is passed to a target is audited.
func TestUseIsAudited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.put("admin", "password", "root")
		w.set("db", "account", func(r *fsm.Rotation) {
			r.Options = append(fsm.TargetOptions{{Name: target.OptionAdmin, Value: "ml/admin"}}, r.Options...)
		})
		s.fails = func(_ context.Context, call string, a target.Attempt) (error, bool) {
			if password(a.Admin) != "root" || password(a.Old) != "first" || (call == "stage") != (a.New == nil) {
				return errors.New("wrong values"), false
			}
			return nil, false
		}
		stop := w.elect(engine(map[string]target.Target{"account": s}))
		w.await("the end", func() bool { return len(w.history("db")) == 1 })
		stop()
		if n := len(w.actions(rotate.ActionUse)); n != 2+3+3+3 { // 2 values for stage, and 3 each for apply, verify and retire
			t.Errorf("%d records of use", n)
		}
	})
}

// If the cluster is sealed during a rotation, the rotation resumes after it is unsealed.
func TestSealedInTheMiddle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.set("db", "account", func(r *fsm.Rotation) { r.Every = 30 * 24 * time.Hour.Milliseconds() })
		e := engine(map[string]target.Target{"account": s})
		e.SetHook(func(at string) {
			if at == "called apply" && s.count("apply") == 1 {
				w.must(w.do(&fsm.SealFlag{Sealed: true}))
			}
		})
		stop := w.elect(e)
		defer stop()
		time.Sleep(3 * time.Hour)
		synctest.Wait()
		if n := len(s.recordedCalls()); n != 2 || w.rotation("db").Attempt.State != fsm.RotationStaged {
			t.Errorf("while it is sealed: %v, %+v", s.recordedCalls(), w.rotation("db").Attempt)
		}
		cl, _ := w.store.Cluster()
		w.must(w.do(&fsm.Unsealed{Node: "n1", Method: "key-holders", Changed: cl.Changed}))
		w.await("the end", func() bool { return len(w.history("db")) > 0 })
		stop()
		w.finished(s)
	})
}

// The vault's encryption key is rotated while a secret is being rotated. Stored values stay
// readable. If the secret's new value was encrypted with the old key but not yet committed, it is
// generated again.
func TestVaultKeyRotatedInTheMiddle(t *testing.T) {
	for _, at := range []string{"called stage", "recorded stage", "recorded promote"} {
		synctest.Test(t, func(t *testing.T) {
			w, s := newFixture(t), newAccount("first")
			w.put("db", "password", "first")
			w.set("db", "account", nil)
			e := engine(map[string]target.Target{"account": s})
			var once sync.Once
			e.SetHook(func(point string) {
				if point == at {
					once.Do(func() { w.nextVaultKey() })
				}
			})
			stop := w.elect(e)
			w.await("the end", func() bool { return len(w.history("db")) > 0 })
			stop()
			w.finished(s)
		})
	}
}

func (w *fixture) nextVaultKey() {
	w.t.Helper()
	key, err := w.keys.Generate(keyring.Vault("ml"), 2)
	if err != nil {
		w.t.Fatal(err)
	}
	w.wrapped = append(w.wrapped, key)
	w.must(w.do(&fsm.KeyAdd{Key: fsm.WrappedKey{
		Purpose: key.Purpose, Generation: 2, RootGeneration: key.RootGeneration, Ciphertext: key.Ciphertext,
	}}))
}
