package fsm_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// Every principal that has changed a grant remains one of its authors until the grant is deleted.
// An audit sink is a special case: the leader creates it from a proposed change, so the sink
// inherits the authors of that change.
func TestAuthorsOfGrants(t *testing.T) {
	w := newFixture(t)
	want := func(principal string, grants ...string) {
		t.Helper()
		got := map[string]bool{}
		for g := range w.s.GrantsBy(principal) {
			got[g.Kind+"/"+g.Name] = true
		}
		if names := slices.Sorted(maps.Keys(got)); !slices.Equal(names, grants) {
			t.Errorf("grants of %s: %q, want %q", principal, names, grants)
		}
	}
	as := func(principal string, body fsm.Body) {
		t.Helper()
		w.ok(w.Command(principal, "test", "", body))
	}
	rotation := fsm.Rotation{Vault: "ml", Path: "db", Target: "generated", Every: 86_400_000}
	as("user/eve", &fsm.RotationSet{Rotation: rotation})
	as("user/bob", &fsm.RotationPause{Vault: "ml", Path: "db", Paused: true})
	want("user/bob") // pausing changes nothing that the MAC covers
	rotation.Grace = 1
	as("user/bob", &fsm.RotationSet{Rotation: rotation})
	want("user/bob", "rotation/ml/db")
	want("user/eve", "rotation/ml/db")
	as("user/bob", &fsm.RotationDelete{Vault: "ml", Path: "db"})
	as("user/bob", &fsm.RotationSet{Rotation: rotation})
	want("user/eve")

	delay := fsm.SinkDelay.Milliseconds() + 60_000
	as("user/eve", &fsm.SinkPropose{Change: fsm.SinkChange{
		ID: "c1", By: "user/eve", Sink: fsm.Sink{Name: "logs", Kind: "https"},
	}})
	as("user/sam", &fsm.SinkConfirm{ID: "c1", By: "user/sam", Due: w.Now() + delay})
	want("user/sam", "sinkchange/c1")
	w.later(delay + 60_000)
	as("node/n1", &fsm.SinkEnact{ID: "c1"})
	want("user/eve", "sink/logs")
	want("user/sam", "sink/logs")
}
