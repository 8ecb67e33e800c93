package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

func (w *fixture) readings(ms int64) []fsm.ClockReading {
	return []fsm.ClockReading{fsmtest.Reading(w.s, "n1", ms), fsmtest.Reading(w.s, "n2", ms)}
}

// moveTime moves cluster time forward or back to the given time.
func (w *fixture) moveTime(to int64) {
	w.t.Helper()
	if to > w.s.Time() {
		w.ok(w.clock(&fsm.ClockJump{To: to, Readings: w.readings(to)}))
	} else {
		w.ok(w.clock(&fsm.ClockCorrect{Readings: w.readings(to)}))
	}
	w.Time = to
}

// A leader cannot move cluster time by replaying old signed clock readings.
func TestOldReadingsMoveNoTime(t *testing.T) {
	w := clockFixture(t)
	start := w.s.Time()
	early, ahead := w.readings(start), w.readings(start+2*hour)
	w.moveTime(start + 2*hour)
	w.want(fsm.CodeInvalid, w.clock(&fsm.ClockCorrect{Readings: early}))
	w.moveTime(start) // back to the time at which the readings were signed
	w.want(fsm.CodeInvalid, w.clock(&fsm.ClockJump{To: start + 2*hour, Readings: ahead}))
}

// A leader cannot set cluster time back with a reading from its own slow clock and a second reading
// from a correct clock.
func TestMinorityDoesNotSetTimeBack(t *testing.T) {
	w := clockFixture(t)
	now := w.s.Time()
	readings := []fsm.ClockReading{fsmtest.Reading(w.s, "n1", now-9*hour), fsmtest.Reading(w.s, "n2", now)}
	w.want(fsm.CodeConflict, w.clock(&fsm.ClockCorrect{Readings: readings}))
}

func TestCorrectionRevivesNoAssertion(t *testing.T) {
	for name, issuerAhead := range map[string]int64{
		"the issuer's clock was right": 0, "the issuer's clock was ahead too": hour,
	} {
		t.Run(name, func(t *testing.T) {
			w := clockFixture(t)
			issuer := fsmtest.Issuer("ci")
			issuer.Once = true
			w.ok(w.Vault("ml"))
			w.ok(w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}), w.do(&fsm.IssuerPut{Issuer: issuer}),
				w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/b", "ci", "ml/train")}))
			start := w.s.Time()
			w.later(issuerAhead)
			w.ok(w.Federated(w.s, "ml/b", "first", "jwt"))
			w.moveTime(start + 3*hour)
			w.moveTime(start)
			w.later(issuerAhead)
			w.want(fsm.CodeExpired, w.Federated(w.s, "ml/b", "second", "jwt"))
			w.later(2000)
			w.want(fsm.CodeOK, w.Federated(w.s, "ml/b", "third", "a new jwt"))
		})
	}
}

// A token that was issued while cluster time was ahead must not outlive its one-hour TTL after the
// time is set back.
func TestCorrectionEndsLoginsFromAhead(t *testing.T) {
	w := clockFixture(t)
	start := w.s.Time()
	w.moveTime(start + hour/2)
	w.ok(w.login("user/alice", "ahead"))
	w.moveTime(start)
	if _, ok := w.s.Token(fsmtest.HashOf("ahead")); ok {
		t.Error("a login lasts longer than was granted")
	}
	if _, ok := w.s.Token(fsmtest.HashOf("t")); !ok {
		t.Error("a login that began at the right time has ended")
	}
}

func TestCorrectionKeepsDroppingUsers(t *testing.T) {
	w := clockFixture(t)
	w.ok(w.Vault("ml"), w.Put("ml", "db", 1))
	w.ok(w.LeaseRole("ml", "db", "rev1", "db1"), w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}))
	l, start := w.active("one"), w.s.Time()
	w.moveTime(l.Expires + hour)
	w.moveTime(start)
	if due, _ := w.s.LeaseQueue(l.Queue(), start, "", 10); len(due) != 1 {
		t.Errorf("the user of an ended lease is dropped in %d ms", w.lease("one").NextTry-start)
	}
}

func TestCorrectionRevivesNoConsumer(t *testing.T) {
	w := clockFixture(t)
	w.ok(w.Vault("ml"), w.Put("ml", "db", 1), w.Put("ml", "db", 2))
	w.ok(w.do(&fsm.ConsumerPut{ID: "c", TTL: 60_000, Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 1}}}))
	start := w.s.Time()
	w.moveTime(start + 120_000)
	w.moveTime(start)
	if lagging := w.s.Lagging("ml", "db", 2); len(lagging) != 0 {
		t.Errorf("a rotation waits again for %+v", lagging)
	}
}

func TestCorrectionRevivesNoLink(t *testing.T) {
	w := clockFixture(t)
	start, hash := w.s.Time(), fsmtest.HashOf("link")
	w.ok(w.do(&fsm.Link{Hash: hash, User: "alice", Uses: fsm.LinkPasskey, Expires: start + hour}))
	w.moveTime(start + 2*hour)
	w.moveTime(start)
	w.want(fsm.CodeNotFound, w.do(&fsm.PasskeysSet{Passkeys: fsm.Passkeys{User: "alice"}, Link: hash}))
}
