package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
)

const dayMillis = 86_400_000

// putDated stores a version of ml/db whose fields are described by `fields`.
func (w *fixture) putDated(version, from uint32, fields ...fsm.FieldChange) fsm.Command {
	c := w.Put("ml", "db", version)
	c.Body.(*fsm.SecretPut).Dates = fsm.DateChange{From: from, Fields: fields}
	return c
}

func TestLastUse(t *testing.T) {
	w := newRotated(t, nil)
	db := fsm.Ref{Vault: "ml", Path: "db"}
	used := func(want int64) {
		t.Helper()
		if got := w.s.SecretAge("ml", "db").Used; got != want {
			t.Fatalf("last use at %d, want %d", got, want)
		}
	}
	w.want(fsm.CodeNotFound, w.Read("user/alice", db, fsm.Ref{Vault: "ml", Path: "missing"}))
	w.ok(w.Command("user/alice", "versions", "ml/db", &fsm.ReadVersions{Refs: []fsm.Ref{db}}),
		w.leaderCommand(&fsm.RotationUse{Vault: "ml", Path: "db", Refs: []fsm.Ref{db}}))
	used(0)

	// Recording a use needs no quota, invalidates no decision and wakes no watch.
	w.ok(w.do(&fsm.Delegation{Vault: "ml", Quota: 1}))
	w.addUsage("ml", fsm.LimitSecretBytes, fsm.LimitSecretBytes.Max(2))
	emitted, usage := w.s.Emitted(), w.s.Usage("ml")
	if len(w.changes(w.Read("user/alice", db), fsm.ObjSecret("ml", "db"))) > 0 || w.s.Usage("ml") != usage {
		t.Error("a read changed the secret or the usage")
	}
	select {
	case <-emitted:
		t.Error("a read woke the watches")
	default:
	}
	w.addUsage("ml", fsm.LimitSecretBytes, -fsm.LimitSecretBytes.Max(2))
	first := w.Now()
	used(first)

	w.later(60_000)
	w.ok(w.Read("user/alice", db))
	used(first)
	w.later(dayMillis)
	w.ok(w.inject("train", []fsm.Ref{db}))
	used(w.Now())

	age := w.s.SecretAge("ml", "db")
	if w.s.IsUnused("ml", "db", age, w.Now()+90*dayMillis) || !w.s.IsUnused("ml", "db", age, w.Now()+91*dayMillis) {
		t.Error("a secret is unused 90 days after the latest time at which it can have been used")
	}
}

func TestDue(t *testing.T) {
	w := newFixture(t)
	start := w.Now()
	w.ok(w.putDated(2, 1, fsm.FieldChange{Source: 1, Expires: start + 100*dayMillis}))
	due := func(days int64, want fsm.Due) {
		t.Helper()
		if got := w.s.Due("ml", "db", w.s.SecretAge("ml", "db").Fields, start+days*dayMillis); got != want {
			t.Errorf("after %d days: %q, want %q", days, got, want)
		}
	}
	due(69, "")
	due(70, fsm.DueExpiring)
	due(100, fsm.DueExpired)
	w.ok(w.do(&fsm.MaxAge{Vault: "ml", Millis: 50 * dayMillis}))
	due(49, "")
	due(51, fsm.DueOld)
	due(100, fsm.DueExpired)
	w.ok(w.remove("db"))
	due(100, "")
}

func TestDatesOutliveTheVersionThatSetThem(t *testing.T) {
	w := newFixture(t)
	want := fsm.FieldDates{Changed: w.s.SecretAge("ml", "db").Created, Expires: 5}
	w.ok(w.putDated(2, 1, fsm.FieldChange{Source: 1, Expires: 5}))
	w.later(1000)
	for v := uint32(3); v < 2+fsm.MaxVersions; v++ {
		w.ok(w.Put("ml", "db", v))
	}
	w.ok(w.putDated(2+fsm.MaxVersions, 2, fsm.FieldChange{Source: 1})) // a rollback that evicts its source
	if got := w.s.SecretAge("ml", "db").Fields; got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestExpiryWaitsForAPendingVersion(t *testing.T) {
	w := newRotated(t, nil)
	expire := func(version uint32) fsm.Command {
		return w.do(&fsm.MetadataPut{Vault: "ml", Path: "db", Dates: fsm.DateChange{
			From: version, Fields: []fsm.FieldChange{{Source: 1, Expires: 5}},
		}})
	}
	w.ok(w.stage(2))
	w.want(fsm.CodeRotating, expire(1))
	w.ok(w.advance(1, 2), w.advance(2, 3), w.advance(3, 4))
	w.want(fsm.CodeSuperseded, expire(1))
	w.ok(expire(2))
}
