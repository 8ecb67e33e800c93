package fsm_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// All nodes lose power at once. Each must have the others' keys on its own disk, because it learns
// only from them how much of the log is committed.
func TestMembershipSurvivesPowerLossWithoutTheLog(t *testing.T) {
	disk := vfs.NewCrashableMem()
	s, err := fsm.Open(fsm.Options{Dir: "state", FS: disk})
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{Builder: &fsmtest.Builder{}, t: t, s: s}
	w.ok(w.Genesis(), w.Enroll("alice", "t"))
	w.ok(w.joinToken("n2"))
	w.ok(w.join("n2", nil))
	w.ok(w.approve("n2"))
	w.ok(w.tick())

	after, err := fsm.Open(fsm.Options{Dir: "state", FS: disk.CrashClone(vfs.CrashCloneCfg{})})
	if err != nil {
		t.Fatal(err)
	}
	defer after.Close()
	defer s.Close()
	if _, ok := after.Cluster(); !ok {
		t.Error("the cluster's record is gone")
	}
	if m, ok := after.Member("n2"); !ok || !m.Approved {
		t.Errorf("member n2 after the power loss: %+v, %v", m, ok)
	}
}

// A failed flush stops the node. Its entries are only in memory, and another try could succeed
// without writing them.
func TestFailedFlushHalts(t *testing.T) {
	met, first := 0, ""
	for n := 1; ; n++ {
		halted := make(chan error, 16)
		die := func(err error) {
			halted <- err
			select {} // as a process that has ended
		}
		fs := &faultFS{FS: vfs.NewMem(), die: die}
		s, err := fsm.Open(fsm.Options{Dir: "state", FS: fs, Halt: die})
		if err != nil {
			t.Fatal(err)
		}
		w := &fixture{Builder: &fsmtest.Builder{}, t: t, s: s}
		w.ok(w.Genesis(), w.Enroll("alice", "t")) // members are flushed at once
		w.ok(w.Vault("ml"))
		fs.arm(n, false)
		closed := make(chan error, 1)
		go func() { closed <- s.Close() }()
		var why error
		select {
		case why = <-halted:
		case <-closed:
			select {
			case why = <-halted:
			default:
			}
		}
		hit := fs.disarm()
		if hit == "" {
			break
		}
		// The flush writes the first table. A later one belongs to a compaction, which may be tried
		// again.
		if _, table, _ := strings.Cut(hit, " "); strings.HasSuffix(table, ".sst") && (first == "" || table == first) {
			first = table
			met++
			if why == nil || !strings.Contains(why.Error(), "flush failed") {
				t.Errorf("a fault at %d, %s: %v", n, hit, why)
			}
		}
		if n > 200 {
			t.Fatal("no end")
		}
	}
	if met < 3 { // made, written, synced
		t.Errorf("%d faults met", met)
	}
}
