package fsm

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestOutdatedLeavesNoEntries(t *testing.T) {
	s, err := Open(Options{Dir: "state", FS: vfs.NewMem(), Halt: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for index := range 2 { // the objects do not exist, so only a read at index 0 is up to date
		outdated, stop := s.Outdated(Read{Object: ObjPolicies}, Read{Object: ObjUser("alice"), Index: uint64(index)})
		if len(outdated) != index {
			t.Errorf("index %d: %d signals", index, len(outdated))
		}
		stop()
	}
	if len(s.waiters.byObject) > 0 {
		t.Errorf("left: %v", s.waiters.byObject)
	}
}
