package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

const hourMillis = 3_600_000

func (w *fixture) denial(principal, resource string, count uint32) fsm.Command {
	return fsm.Command{Principal: principal, Audits: []fsm.Audit{
		{Action: "inject", Resource: resource, Decision: fsm.Denied, Count: count},
	}}
}

func TestActivityCountsAccessesAndDenials(t *testing.T) {
	w := newFixture(t)
	db := fsm.Ref{Vault: "ml", Path: "db"}
	w.ok(w.Vault("hr"), w.user("will"), w.do(&fsm.RoleBinding{Role: "Writer", Principal: "user/will", Vault: "ml"}),
		w.workload("ml/train"), w.pipeline(fsmtest.Pipeline("ml", "train", "ml/train"), true))
	w.want(fsm.CodeNotFound, w.Read("user/alice", db, fsm.Ref{Vault: "ml", Path: "missing"}))
	w.ok(w.Read("user/alice", db), w.Command("user/alice", "versions", "ml/db", &fsm.ReadVersions{Refs: []fsm.Ref{db}}))
	if w.s.Activity("ml", w.Now()).HasRun {
		t.Error("a reveal counts as a run")
	}
	w.ok(w.inject("train", []fsm.Ref{db, db}), w.inject("train", []fsm.Ref{db}))
	w.apply(w.denial("workload/ml/train", "hr/db", 10), w.denial("user/will", "ml/db", 0),
		w.denial("user/will", "hr/db", 100), w.denial("workload/gone/job", "ml/db", 0))
	for vault, want := range map[string]fsm.ActivityCounts{
		"ml": {Accesses: 4, Reveals: 1, Denials: 11}, "": {Denials: 100}, "hr": {}, "gone": {},
	} {
		if got := w.s.Activity(vault, w.Now()); got.Counts[0] != want || got.HasRun != (vault == "ml") {
			t.Errorf("vault %q: got %+v, want %+v", vault, got.Counts[0], want)
		}
	}

	// The fixture's final check fails if a deleted vault keeps its counts.
	w.apply(w.denial("workload/hr/job", "hr/db", 0))
	w.apply(w.denial("workload/hr/job", "hr/db", 0), w.do(&fsm.VaultDelete{Vault: "hr"}))
	if !w.s.IsVaultDeleted("hr") {
		t.Error("the counts keep the vault from being deleted")
	}
}

func TestActivityKeeps24Hours(t *testing.T) {
	w := newFixture(t)
	w.apply(w.denial("workload/ml/train", "ml/db", 1))
	w.later(2 * hourMillis)
	w.apply(w.denial("workload/ml/train", "ml/db", 2))
	for later, want := range map[int64][fsm.ActivityHours]fsm.ActivityCounts{
		0:  {0: {Denials: 2}, 2: {Denials: 1}},
		21: {21: {Denials: 2}, 23: {Denials: 1}},
		22: {22: {Denials: 2}},
		24: {},
		-1: {1: {Denials: 1}}, // cluster time was set back
	} {
		if got := w.s.Activity("ml", w.Now()+later*hourMillis).Counts; got != want {
			t.Errorf("%d hours later: got %v, want %v", later, got, want)
		}
	}
}
