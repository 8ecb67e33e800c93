package fsm_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// The test simulates all nodes losing power at once. A restarted node cannot replay its Raft log
// until its peers tell it which entries are committed. To talk to its peers, it needs their public
// keys. So the members' keys must already be in the state database on disk, not only in the log.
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

// A failed Pebble flush must halt the node. Retrying the flush would be unsafe, because the retry
// could report success without writing the data, which exists only in memory.
func TestFailedFlushHalts(t *testing.T) {
	met, first := 0, ""
	for n := 1; ; n++ {
		halted := make(chan error, 16)
		die := func(err error) {
			halted <- err
			select {} // block forever, to simulate process exit
		}
		fs := &faultFS{FS: vfs.NewMem(), die: die}
		s, err := fsm.Open(fsm.Options{Dir: "state", FS: fs, Halt: die})
		if err != nil {
			t.Fatal(err)
		}
		w := &fixture{Builder: &fsmtest.Builder{}, t: t, s: s}
		w.ok(w.Genesis(), w.Enroll("alice", "t")) // membership changes are flushed immediately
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
		// The flush writes the first sstable. Any later sstable belongs to a compaction, which
		// Pebble may retry.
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
	if met < 3 { // expect faults in the sstable's create, write and sync
		t.Errorf("%d faults met", met)
	}
}
