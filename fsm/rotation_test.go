package fsm_test

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// rotated is a fixture with a rotation of ml/db. Version 1 is current.
type rotated struct{ *fixture }

var attempt = [16]byte{1, 2, 3}

func newRotated(t *testing.T, change func(*fsm.Rotation)) *rotated {
	t.Helper()
	w := &rotated{newFixture(t)}
	r := fsm.Rotation{
		Vault: "ml", Path: "db", Target: "generated", Options: fsm.TargetOptions{{Name: "field", Value: "password"}},
		Every: 86_400_000, Grace: 60_000, By: "user/alice", NextRun: w.Now() + 1000, MAC: []byte("mac"),
	}
	if change != nil {
		change(&r)
	}
	w.ok(w.do(&fsm.RotationSet{Rotation: r}))
	return w
}

func (w *rotated) leaderCommand(body fsm.Body) fsm.Command {
	c := w.Command("node/n1", "rotation", "ml/db", body)
	c.Request, c.Term = [16]byte{}, 1
	return c
}

func (w *rotated) stage(version uint32) fsm.Command {
	return w.leaderCommand(&fsm.RotationBegin{
		Vault: "ml", Path: "db", ID: attempt, Version: version, Old: version - 1, NextRun: w.Now() + 86_400_000,
		Data: fsmtest.Sealed("ml", "db", version),
	})
}

func (w *rotated) advance(from, to fsm.RotationState) fsm.Command {
	return w.leaderCommand(&fsm.RotationStep{Vault: "ml", Path: "db", ID: attempt, From: from, To: to})
}

func (w *rotated) fail(from fsm.RotationState, abandon bool) fsm.Command {
	return w.leaderCommand(&fsm.RotationFail{
		Vault: "ml", Path: "db", ID: attempt, From: from, Message: "the server rejects the password",
		RetryAt: w.Now() + 1000, Abandon: abandon,
	})
}

func (w *rotated) rotation() fsm.Rotation {
	w.t.Helper()
	r, ok := w.s.Rotation("ml", "db")
	if !ok {
		w.t.Fatal("there is no rotation")
	}
	return r
}

func (w *rotated) head() fsm.Secret {
	s, _ := w.s.Secret("ml", "db")
	return s
}

func (w *rotated) last() fsm.AuditRecord { return w.leaf(w.s.AuditSize() - 1) }

// toPromoted advances a rotation attempt until its new version is current.
func (w *rotated) toPromoted() {
	w.t.Helper()
	w.ok(w.stage(2), w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
}

func TestRotationStepByStep(t *testing.T) {
	w := newRotated(t, nil)
	w.ok(w.stage(2))
	if h := w.head(); h.Current != 1 || h.Pending != 2 || h.Next != 3 || !h.Rotating {
		t.Errorf("staged: %+v", h)
	}
	if v := w.s.Versions("ml", "db"); len(v) != 2 || v[1].Stage != fsm.StagePending || v[0].Stage != fsm.StageCurrent {
		t.Errorf("versions: %+v", v)
	}
	// Only the rotation attempt itself can read the pending version. Other readers still get
	// version 1.
	if got := w.apply(w.Read("user/alice",
		fsm.Ref{Vault: "ml", Path: "db"}))[0]; got.Value.([]fsm.VersionData)[0].Ref.Version != 1 {
		t.Errorf("a reader got %+v", got)
	}
	w.want(fsm.CodeNotFound, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db", Version: 2}))
	use := fsm.RotationUse{Vault: "ml", Path: "db", ID: attempt, Refs: []fsm.Ref{{Vault: "ml", Path: "db", Version: 2}}}
	if got := w.want(fsm.CodeOK, w.leaderCommand(&use)).Value.([]fsm.VersionData); got[0].Ref.Version != 2 {
		t.Errorf("the attempt got %+v", got)
	}
	use.ID = [16]byte{9}
	w.want(fsm.CodeSuperseded, w.leaderCommand(&use))

	// Each step can be recorded once, and in order.
	w.want(fsm.CodeInvalid, w.advance(1, 3))
	w.want(fsm.CodeSuperseded, w.advance(2, 3))
	w.ok(w.advance(1, 2))
	w.want(fsm.CodeSuperseded, w.advance(1, 2))
	w.ok(w.advance(2, 3), w.advance(3, 4))
	if h := w.head(); h.Current != 2 || h.Previous != 1 || h.Pending != 0 || !h.Rotating {
		t.Errorf("promoted: %+v", h)
	}
	w.want(fsm.CodeSuperseded, w.advance(4, 5)) // the grace period is not over
	w.later(60_000)
	w.ok(w.advance(4, 5))
	if l := w.last(); l.Detail != "the grace period is over" || l.Version != 1 {
		t.Errorf("the leaf says %+v", l)
	}
	w.ok(w.advance(5, 7))
	if r := w.rotation(); r.Attempt != (fsm.RotationAttempt{}) || r.Number != 1 {
		t.Errorf("finished: %+v", r)
	}
	w.want(fsm.CodeDeleted, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db", Version: 1}))
	history := w.s.RotationHistory("ml", "db")
	if len(history) != 1 || history[0].State != fsm.RotationRetired || history[0].Version != 2 || history[0].Old != 1 ||
		history[0].Applied == 0 || history[0].Verified == 0 || history[0].Promoted == 0 ||
		history[0].Detail != "the grace period is over" {
		t.Errorf("history: %+v", history)
	}
	var kinds []fsm.EventKind
	events, _, _ := w.s.Events(fsm.Cursor{}, 100)
	for _, e := range events {
		kinds = append(kinds, e.Kind)
	}
	if len(events) > 0 && (!contains(kinds, fsm.EventPromoted) || !contains(kinds, fsm.EventRetired) ||
		!contains(kinds, fsm.EventRotation)) {
		t.Errorf("events: %v", kinds)
	}
	w.ok(w.Put("ml", "db", 3))
}

func contains(kinds []fsm.EventKind, want fsm.EventKind) bool {
	for _, k := range kinds {
		if k == want {
			return true
		}
	}
	return false
}

// A rotation command from another Raft term, or without a term, has no effect.
func TestRotationIsFenced(t *testing.T) {
	w := newRotated(t, nil)
	stage := w.stage(2)
	stage.Term = 7
	w.want(fsm.CodeFenced, stage)
	stage.Term = 0
	w.want(fsm.CodeInvalid, stage)
	w.ok(w.stage(2))
	for _, c := range []fsm.Command{w.advance(1, 2), w.fail(1, false), w.leaderCommand(&fsm.RotationUse{
		Vault: "ml", Path: "db", ID: attempt, Refs: []fsm.Ref{{Vault: "ml", Path: "db"}},
	})} {
		c.Term = 7
		w.want(fsm.CodeFenced, c)
		c.Term = 0
		w.want(fsm.CodeInvalid, c)
	}
}

// Only one rotation attempt runs at a time, and no other command can change the versions that it
// needs.
func TestRotationKeepsOthersOut(t *testing.T) {
	w := newRotated(t, nil)
	w.ok(w.stage(2))
	second := w.leaderCommand(&fsm.RotationBegin{
		Vault: "ml", Path: "db", ID: [16]byte{5}, Version: 3, Old: 1, Data: fsmtest.Sealed("ml", "db", 3),
	})
	w.want(fsm.CodeSuperseded, second)
	destroy := func(numbers ...uint32) fsm.Command {
		return w.do(&fsm.SecretDestroy{Vault: "ml", Path: "db", Versions: numbers})
	}
	remove := func(numbers ...uint32) fsm.Command {
		return w.do(&fsm.SecretDelete{Vault: "ml", Path: "db", Versions: numbers})
	}
	for range 2 { // once before the new version is promoted, and once during the grace period
		w.want(fsm.CodeRotating, w.Put("ml", "db", 3))
		for _, c := range []fsm.Command{
			remove(), destroy(1), destroy(2), remove(2),
		} {
			w.want(fsm.CodeRotating, c)
		}
		w.want(fsm.CodeRotating, w.do(&fsm.RotationDelete{Vault: "ml", Path: "db"}))
		if w.rotation().Attempt.State == fsm.RotationStaged {
			w.ok(w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
		}
	}
	// A put during a rotation attempt is rejected, and can be retried later with the same request
	// ID.
	put := w.Put("ml", "db", 3)
	w.want(fsm.CodeRotating, put)
	w.later(60_000)
	w.ok(w.advance(4, 5), w.advance(5, 7))
	w.want(fsm.CodeOK, put)
}

func TestRotationFailsAndIsAbandoned(t *testing.T) {
	w := newRotated(t, nil)
	w.ok(w.stage(2))
	w.want(fsm.CodeOK, w.fail(1, false))
	if r := w.rotation(); r.Tries != 1 || r.Failure == "" || r.RetryAt == 0 || r.Attempt.State != fsm.RotationStaged {
		t.Errorf("after a failure: %+v", r)
	}
	if l := w.last(); !strings.Contains(l.Detail, "rejects") || l.Version != 2 {
		t.Errorf("the leaf says %+v", l)
	}
	w.ok(w.advance(1, 2))
	if r := w.rotation(); r.Tries != 0 || r.Failure != "" {
		t.Errorf("the next step began with %+v", r)
	}
	w.ok(w.fail(2, true))
	if r := w.rotation(); r.Attempt.State != fsm.RotationAbandoning {
		t.Errorf("gives up: %+v", r)
	}
	w.want(fsm.CodeInvalid, w.fail(6, true))
	w.ok(w.advance(6, 8))
	if v := w.s.Versions("ml", "db"); v[1].Stage != fsm.StageDestroyed || v[0].Stage != fsm.StageCurrent {
		t.Errorf("versions: %+v", v)
	}
	if h := w.s.RotationHistory("ml", "db"); len(h) != 1 || h[0].State != fsm.RotationAbandoned || h[0].Failures != 2 ||
		h[0].Detail == "" {
		t.Errorf("history: %+v", h)
	}
	w.ok(w.Put("ml", "db", 3)) // the abandoned attempt's version number is not reused
	w.ok(w.stage(4), w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
	w.want(fsm.CodeInvalid, w.fail(4, true)) // a promoted attempt cannot be abandoned
	w.want(fsm.CodeOK, w.fail(4, false))
}

// If generating the new value fails, the attempt ends, even if a user requested it.
func TestRotationCannotStage(t *testing.T) {
	w := newRotated(t, nil)
	if got := w.want(fsm.CodeOK, w.do(&fsm.RotationRun{Vault: "ml", Path: "db"})); got.Version != 1 {
		t.Errorf("asked for attempt %d", got.Version)
	}
	c := w.leaderCommand(&fsm.RotationFail{
		Vault: "ml", Path: "db", Message: "there is no field", Abandon: true, NextRun: 77,
	})
	w.ok(c)
	if r := w.rotation(); r.Number != 1 || r.Requested || r.NextRun != 77 || r.Failure != "there is no field" ||
		r.Attempt != (fsm.RotationAttempt{}) {
		t.Errorf("%+v", r)
	}
	if h := w.s.RotationHistory("ml", "db"); len(h) != 1 || h[0].State != fsm.RotationAbandoned || !h[0].Requested {
		t.Errorf("history: %+v", h)
	}
}

func TestRotationRunPauseSetDelete(t *testing.T) {
	w := newRotated(t, nil)
	pause := func(on bool, next int64) fsm.Command {
		return w.do(&fsm.RotationPause{Vault: "ml", Path: "db", Paused: on, NextRun: next})
	}
	before := w.rotation().NextRun
	w.ok(pause(true, 5), pause(true, 6))
	if r := w.rotation(); !r.Paused || r.NextRun != before {
		t.Errorf("paused: %+v", r)
	}
	w.ok(pause(false, 7), pause(false, 8))
	if r := w.rotation(); r.Paused || r.NextRun != 7 {
		t.Errorf("resumed: %+v", r)
	}
	w.ok(w.stage(2))
	if got := w.want(fsm.CodeOK, w.do(&fsm.RotationRun{Vault: "ml", Path: "db"})); got.Version != 1 ||
		w.rotation().Requested {
		t.Errorf("run joins the attempt under way: %+v", got)
	}
	run := w.do(&fsm.RotationRun{Vault: "ml", Path: "db"})
	run.Request, run.Fingerprint = w.RequestID(), []byte("run")
	for _, try := range []string{"first", "retry"} { // the attempt number must not be audited as a secret version
		if got := w.want(fsm.CodeOK, run); got.Version != 1 || w.last().Version != 0 {
			t.Errorf("%s: %+v, on record as version %d", try, got, w.last().Version)
		}
	}
	// The settings can be corrected during an attempt. The attempt continues, and the failed step
	// is retried immediately.
	w.ok(w.fail(1, false))
	next := w.rotation()
	next.Options = fsm.TargetOptions{{Name: "field", Value: "token"}}
	w.ok(w.do(&fsm.RotationSet{Rotation: next}))
	if r := w.rotation(); r.Attempt.ID != attempt || r.RetryAt != 0 || r.Options[0].Value != "token" || r.Number != 1 {
		t.Errorf("set: %+v", r)
	}
	w.ok(w.do(&fsm.RotationDelete{Vault: "ml", Path: "db", Force: true}))
	// The server may already have the new value, so the new version is kept and can be read.
	if h := w.head(); h.Rotating || h.Pending != 0 || h.Current != 1 || h.Next != 3 {
		t.Errorf("deleted: %+v", h)
	}
	w.want(fsm.CodeOK, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db", Version: 2}))
	w.want(fsm.CodeNotFound, w.do(&fsm.RotationRun{Vault: "ml", Path: "db"}))
	if len(w.s.RotationHistory("ml", "db")) != 0 {
		t.Error("its history is still there")
	}
}

func TestRotationSetIsChecked(t *testing.T) {
	w := newFixture(t)
	good := fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 1000, By: "user/alice"}
	for name, change := range map[string]func(*fsm.Rotation){
		"no schedule":   func(r *fsm.Rotation) { r.Every = 0 },
		"two schedules": func(r *fsm.Rotation) { r.Cron = "@daily" },
		"no target":     func(r *fsm.Rotation) { r.Target = "" },
		"grace":         func(r *fsm.Rotation) { r.Grace = -1 },
		"options in no order": func(r *fsm.Rotation) {
			r.Options = fsm.TargetOptions{{Name: "b"}, {Name: "a"}}
		},
		"an option twice": func(r *fsm.Rotation) { r.Options = fsm.TargetOptions{{Name: "a"}, {Name: "a"}} },
		"a long option": func(r *fsm.Rotation) {
			r.Options = fsm.TargetOptions{{Name: "a", Value: strings.Repeat("x", fsm.MaxRotationOption+1)}}
		},
	} {
		r := good
		change(&r)
		if got := w.want(fsm.CodeInvalid, w.do(&fsm.RotationSet{Rotation: r})); got.Code != fsm.CodeInvalid {
			t.Errorf("%s: %+v", name, got)
		}
	}
	good.Vault = "other"
	w.want(fsm.CodeNotFound, w.do(&fsm.RotationSet{Rotation: good}))
}

// A rotation can create the first version of a secret.
func TestRotationMakesTheFirstVersion(t *testing.T) {
	w := newFixture(t)
	w.ok(w.do(&fsm.RotationSet{Rotation: fsm.Rotation{Vault: "ml", Path: "key", Target: "generated", Every: 1000}}))
	r := &rotated{w}
	steps := []fsm.Command{
		r.leaderCommand(&fsm.RotationBegin{
			Vault: "ml", Path: "key", ID: attempt, Version: 1, Data: fsmtest.Sealed("ml", "key", 1),
		}),
	}
	for _, s := range [][2]fsm.RotationState{{1, 2}, {2, 3}, {3, 4}, {4, 5}, {5, 7}} {
		steps = append(steps, r.leaderCommand(&fsm.RotationStep{
			Vault: "ml", Path: "key", ID: attempt, From: s[0], To: s[1],
		}))
	}
	w.ok(steps[0])
	w.want(fsm.CodeNotFound, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "key"}))
	w.ok(steps[1:]...)
	w.want(fsm.CodeOK, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "key"}))
}

// Each aborted rotation attempt uses up a version number. However many attempts are aborted, the
// last good version is never deleted.
func TestRotationAbandonedForEver(t *testing.T) {
	w := newRotated(t, nil)
	for n := uint32(2); n <= fsm.MaxVersions; n++ {
		c := w.stage(n)
		body := fsm.RotationBegin{
			Vault: "ml", Path: "db", ID: attempt, Version: n, Old: 1, Data: fsmtest.Sealed("ml", "db", n),
		}
		c.Body = &body
		w.ok(c)
		// Verify must pass with a full rotation history and one attempt in progress.
		if err := w.s.Verify(); err != nil {
			t.Fatal(err)
		}
		w.ok(w.fail(1, true), w.advance(6, 8))
	}
	c := w.leaderCommand(&fsm.RotationBegin{
		Vault: "ml", Path: "db", ID: attempt, Version: fsm.MaxVersions + 1, Old: 1, Data: fsmtest.Sealed("ml", "db",
			101),
	})
	w.want(fsm.CodeLimit, c)
	w.want(fsm.CodeOK, w.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db"}))
	if h := w.s.RotationHistory("ml", "db"); len(h) != fsm.MaxRotationRecords {
		t.Errorf("%d records are kept", len(h))
	}
	w.ok(w.Put("ml", "db", fsm.MaxVersions+1))
}

// The old value stays valid until its live consumers have switched to the new value, or until the
// deadline. The audit record says which of the two happened.
func TestRotationWaitsForConsumers(t *testing.T) {
	for _, c := range []struct {
		name   string
		then   func(w *rotated)
		detail string
	}{
		{"moved", func(w *rotated) {
			w.ok(w.Command("user/alice", "consumer", "run", &fsm.ConsumerAck{
				ID: "run", Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 2}},
			}))
		}, "all consumers have moved; other runs before 2025-06-15T15:06:40Z are not known"},
		{"gone", func(w *rotated) {
			w.ok(w.Command("user/alice", "consumer", "run", &fsm.ConsumerLeave{ID: "run"}))
		}, "all consumers have moved; other runs before 2025-06-15T15:06:40Z are not known"},
		{"deadline", func(w *rotated) {
			w.later(200_000)
		}, "the deadline has passed; consumers that still use an older version: 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newRotated(t, func(r *fsm.Rotation) { r.Wait, r.Deadline, r.RevokeIssued = true, 200_000, true })
			w.ok(w.Command("user/alice", "consumer", "run", &fsm.ConsumerPut{
				ID: "run", TTL: 3_600_000, Uses: []fsm.Use{{Vault: "ml", Path: "db", Version: 1}},
			}))
			w.toPromoted()
			w.later(60_000)
			w.want(fsm.CodeSuperseded, w.advance(4, 5)) // a consumer still uses the old version
			c.then(w)
			w.ok(w.advance(4, 5))
			if l := w.last(); l.Detail != c.detail {
				t.Errorf("the leaf says %q", l.Detail)
			}
			_, lived := w.s.Token(fsmtest.HashOf("t"))
			w.ok(w.advance(5, 7))
			_, lives := w.s.Token(fsmtest.HashOf("t"))
			if !lived || lives != (c.name != "deadline") {
				t.Errorf("the token of who uses the old version lived %t, lives %t", lived, lives)
			}
			if l := w.last(); !strings.Contains(l.Detail,
				map[bool]string{true: "principals: 0", false: "principals: 1"}[lives]) {
				t.Errorf("the leaf says %q", l.Detail)
			}
		})
	}
}

func TestWaysOutOfARotation(t *testing.T) {
	w := newRotated(t, nil)
	put := func(cas int64) fsm.Command {
		return w.do(&fsm.SecretPut{Vault: "ml", Path: "db", Version: 3, CAS: cas, Data: fsmtest.Sealed("ml", "db", 3)})
	}
	reset := &fsm.RotationReset{Vault: "ml", Path: "db"}
	w.ok(w.stage(2), w.fail(fsm.RotationStaged, false))
	w.ok(w.advance(1, 2))
	w.want(fsm.CodeRotating, put(-1)) // the attempt is no longer stuck
	w.want(fsm.CodeRotating, w.do(reset))
	w.ok(w.fail(fsm.RotationApplied, true))
	w.want(fsm.CodeConflict, put(7))
	if !w.head().Rotating {
		t.Error("a put that was rejected has ended the attempt")
	}
	w.ok(put(1))
	if h := w.head(); h.Rotating || h.Current != 3 || !strings.Contains(w.last().Detail, "canceled rotation 1") {
		t.Errorf("%+v, audited: %q", h, w.last().Detail)
	}
	if w.ok(w.do(reset), w.stage(4)); !w.rotation().Reset {
		t.Error("the attempt is no reset")
	}
	if w.ok(w.fail(fsm.RotationStaged, true),
		w.advance(fsm.RotationAbandoning, fsm.RotationAbandoned)); w.rotation().Reset {
		t.Error("the next attempt would be a reset too")
	}
}

func TestDerivedSettingsDoNotOverwriteNewerOnes(t *testing.T) {
	w := newRotated(t, nil)
	base := w.rotation()
	set := func(mac string, change func(*fsm.Rotation)) fsm.Command {
		r := base
		r.MAC, r.NextRun = []byte(mac), base.NextRun+1
		change(&r)
		return w.do(&fsm.RotationSet{Rotation: r, Base: base.MAC})
	}
	w.ok(set("base", func(*fsm.Rotation) {}))
	base = w.rotation()

	w.ok(set("first", func(r *fsm.Rotation) { r.Grace++ }))
	w.want(fsm.CodeSuperseded, set("second", func(r *fsm.Rotation) { r.Every++ }))
	if r := w.rotation(); r.Grace != base.Grace+1 || r.NextRun != base.NextRun {
		t.Errorf("before %+v, after %+v", base, r)
	}
	base = w.rotation()
	if w.ok(set("second", func(r *fsm.Rotation) { r.Every++ })); w.rotation().NextRun == base.NextRun {
		t.Error("a new schedule keeps the next run of the old one")
	}
}

// edit writes a version that keeps the fields of the rotation's version 2.
func (w *rotated) edit(version uint32) fsm.Command {
	return w.do(&fsm.SecretPut{
		Vault: "ml", Path: "db", Version: version, CAS: -1, Data: fsmtest.Sealed("ml", "db", version), KeepsRotated: 2,
	})
}

func TestOtherFieldsChangeDuringRotation(t *testing.T) {
	w := newRotated(t, nil)
	w.ok(w.stage(2))
	for state := fsm.RotationStaged; state < fsm.RotationPromoted; state++ {
		w.want(fsm.CodeRotating, w.edit(3)) // promoting the pending version would undo it
		w.ok(w.advance(state, state+1))
	}
	w.ok(w.edit(3), w.edit(4))
	w.want(fsm.CodeRotating, w.Put("ml", "db", 5))
	for _, needed := range []uint32{1, 2, 4} {
		w.want(fsm.CodeRotating, w.do(&fsm.SecretDestroy{Vault: "ml", Path: "db", Versions: []uint32{needed}}))
	}

	// An edit does not cancel a failing retirement, which would leave the old value valid.
	w.later(60_000)
	w.ok(w.advance(4, 5), w.fail(5, false), w.edit(5), w.advance(5, 7))
	if h := w.head(); h.Current != 5 || h.Rotating {
		t.Errorf("the rotation has undone an edit: %+v", h)
	}
	for _, v := range w.s.Versions("ml", "db") {
		if (v.Deleted != 0) != (v.Number == 1) {
			t.Errorf("only version 1 should be retired: %+v", v)
		}
	}
}

func TestEditsKeepTheVersionsThatARotationNeeds(t *testing.T) {
	w := newRotated(t, nil)
	w.toPromoted()
	for version := uint32(3); version <= fsm.MaxVersions; version++ {
		w.ok(w.edit(version))
	}
	w.want(fsm.CodeRotating, w.edit(fsm.MaxVersions+1))
}

// Exposure follows the value, through any write that copies it to a newer version.
func TestEditKeepsTheExposureOfTheRotatedValue(t *testing.T) {
	// The secret has two fields, and the rotation changes the second.
	note, password := []fsm.FieldChange{{}, {Source: 2}}, []fsm.FieldChange{{Source: 1}, {}}
	for _, c := range []struct {
		when    string
		write   []fsm.FieldChange
		exposed bool
	}{{"idle", note, true}, {"stuck", note, true}, {"promoted", note, true}, {"stuck", password, false}} {
		w := newRotated(t, nil)
		stage := func() {
			begin, head := w.stage(w.head().Next), w.head()
			body := begin.Body.(*fsm.RotationBegin)
			body.Old, body.Dates = head.Current, fsm.DateChange{From: head.Current, Fields: password}
			w.ok(begin)
		}
		switch w.later(1000); c.when {
		case "stuck":
			stage()
			w.ok(w.fail(fsm.RotationStaged, false))
		case "promoted":
			stage()
			w.ok(w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
		}
		w.ok(w.do(&fsm.RotationRun{Vault: "ml", Path: "db", Now: true}))
		w.later(1000)
		edit := w.edit(w.head().Next)
		edit.Body.(*fsm.SecretPut).Dates = fsm.DateChange{From: w.head().Current, Fields: c.write}
		if w.ok(edit); c.when == "promoted" {
			w.ok(w.advance(4, 5), w.advance(5, 7))
		}
		w.later(1000)
		if stage(); w.s.WithoutGrace(new(w.rotation())) != c.exposed {
			t.Errorf("%+v: the grace period is skipped: %t", c, !c.exposed)
		}
		w.ok(w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
		w.later(60_000)
		w.ok(w.advance(4, 5), w.advance(5, 7))
		if stage(); w.s.WithoutGrace(new(w.rotation())) {
			t.Errorf("%+v: the rotation after that has no grace period either", c)
		}
	}
}
