package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
)

func TestStopEndsOnlyWhatThePrincipalMayHave(t *testing.T) {
	w := newRotated(t, nil)
	stop := func(principal string) fsm.Command {
		return w.do(&fsm.PrincipalStop{
			Disable: fsm.PrincipalDisable{Principal: principal, Disabled: true},
			Rotate:  []fsm.RotationRun{{Vault: "ml", Path: "no-rotation"}, {Vault: "ml", Path: "db"}},
		})
	}
	promote := func(version uint32) { w.ok(w.stage(version), w.advance(1, 2), w.advance(2, 3), w.advance(3, 4)) }
	retire := func() fsm.Command { return w.advance(fsm.RotationPromoted, fsm.RotationRetiring) }
	finish := func() { w.ok(retire(), w.advance(fsm.RotationRetiring, fsm.RotationRetired)) }
	w.ok(w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/thief"}}))

	promote(2)
	w.want(fsm.CodeNotFound, stop("workload/ml/nobody"))
	w.want(fsm.CodeSuperseded, retire())

	// The old version is still in its grace period, so the disabled principal may know two valid
	// versions: the old one and the new one.
	w.ok(stop("workload/ml/thief"))
	if finish(); !w.rotation().Requested {
		t.Fatal("version 2 is not rotated")
	}
	promote(3)
	w.ok(stop("workload/ml/thief"))
	if finish(); w.rotation().Requested {
		t.Error("the repeated stop rotates version 3")
	}
	promote(4)
	w.want(fsm.CodeSuperseded, retire()) // the grace period applies again
}

func TestRunNowEndsEveryValueThatMayHaveLeaked(t *testing.T) {
	w := newRotated(t, nil)
	now := func(attempt uint32) {
		t.Helper()
		if got := w.want(fsm.CodeOK, w.do(&fsm.RotationRun{Vault: "ml", Path: "db", Now: true})); got.Version != attempt {
			t.Fatalf("the caller is told to wait for attempt %d, want %d", got.Version, attempt)
		}
	}
	promote := func() { w.ok(w.advance(1, 2), w.advance(2, 3), w.advance(3, 4)) }
	retire := func() fsm.Command { return w.advance(fsm.RotationPromoted, fsm.RotationRetiring) }
	finish := func() { w.ok(retire(), w.advance(fsm.RotationRetiring, fsm.RotationRetired)) }

	// Nobody has seen a pending value, so its attempt is enough.
	w.ok(w.stage(2))
	now(1)
	promote()
	if finish(); w.rotation().Requested {
		t.Fatal("version 2 is rotated without need")
	}

	w.ok(w.stage(3))
	promote()
	w.want(fsm.CodeSuperseded, retire()) // the grace period applies again
	now(3)
	if finish(); !w.rotation().Requested {
		t.Fatal("version 3 is not rotated")
	}
	w.ok(w.stage(4))
	promote()
	finish()
}

// The attempt that an emergency joins may fail for a cause that has since been removed.
func TestEmergencyOutlivesTheAttemptThatItJoined(t *testing.T) {
	for name, emergency := range map[string]fsm.Body{
		"run --now": &fsm.RotationRun{Vault: "ml", Path: "db", Now: true},
		"stop": &fsm.PrincipalStop{
			Disable: fsm.PrincipalDisable{Principal: "workload/ml/thief", Disabled: true},
			Rotate:  []fsm.RotationRun{{Vault: "ml", Path: "db"}},
		},
	} {
		for _, manual := range []bool{false, true} {
			w := newRotated(t, nil)
			begin := func(version uint32) {
				c := w.stage(version)
				c.Body.(*fsm.RotationBegin).Old = 1
				w.ok(c)
			}
			abandon := func() (retried bool) {
				w.ok(w.fail(fsm.RotationStaged, true), w.advance(fsm.RotationAbandoning, fsm.RotationAbandoned))
				return w.rotation().Requested
			}
			w.ok(w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/thief"}}))
			if manual {
				w.ok(w.do(&fsm.RotationRun{Vault: "ml", Path: "db"}))
			}
			begin(2)
			if w.ok(w.do(emergency)); !abandon() {
				t.Errorf("%s, manual attempt %t: nothing replaces the exposed value", name, manual)
			}
			if begin(3); abandon() {
				t.Errorf("%s, manual attempt %t: a permanent error is retried without end", name, manual)
			}
		}
	}
}
