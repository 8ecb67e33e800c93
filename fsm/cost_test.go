package fsm_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
)

func TestRoutineEntriesDoNotWakeTheBackground(t *testing.T) {
	s, build := benchStore(t, vfs.NewMem(), "state")
	read := build.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db/password-0"})
	for _, c := range []struct {
		name  string
		cmd   fsm.Command
		later int64
		want  [3]bool // whether Changed, Emitted and Notable fire
	}{
		{"read", read, 0, [3]bool{true, false, false}},
		{"put", build.Put("ml", "new", 1), 0, [3]bool{true, true, false}},
		{"new vault", build.Vault("other"), 0, [3]bool{true, true, true}},
		{"read in the next second", read, 1000, [3]bool{true, true, true}},
	} {
		waiting := []<-chan struct{}{s.Changed(), s.Emitted(), s.Notable()}
		s.Apply(build.Log(fsm.Entry{Time: s.Time() + c.later, Records: [][]byte{fsm.EncodeCommand(c.cmd)}}))
		var got [3]bool
		for i, ch := range waiting {
			select {
			case <-ch:
				got[i] = true
			default:
			}
		}
		if got != c.want {
			t.Errorf("%s woke %v, want %v", c.name, got, c.want)
		}
	}
}

func TestUnreadVersionsTakeNoMemory(t *testing.T) {
	s, build := benchStore(t, vfs.NewMem(), "state")
	before := s.CacheBytes()
	for version := uint32(2); version < 3*fsm.MaxVersions; version++ {
		if r := s.Apply(
			build.Entry(build.Put("ml", "db/password-0", version))).([]fsm.Result)[0]; r.Code != fsm.CodeOK {
			t.Fatalf("version %d: %+v", version, r)
		}
	}
	if grown := s.CacheBytes() - before; grown > 1000 {
		t.Errorf("the cache grew by %d bytes", grown)
	}
}

// If consecutive reads in one entry have the same read set, Apply checks that set only once. A
// write between two reads must force another check.
func TestChangeBetweenReadsOfOneEntryCounts(t *testing.T) {
	s, build := benchStore(t, vfs.NewMem(), "state")
	read := build.Read("user/alice", fsm.Ref{Vault: "ml", Path: "db/password-0"})
	change := build.Command("user/alice", "policy.put", "q", &fsm.PolicyPut{
		Policy: fsm.Policy{Name: "q", Text: "forbid"},
	})
	read.Reads, change.Reads = reads(s), reads(s)
	want := []fsm.Code{fsm.CodeOK, fsm.CodeOK, fsm.CodeOK, fsm.CodeSuperseded, fsm.CodeSuperseded}
	for i, r := range s.Apply(build.Entry(read, read, change, read, read)).([]fsm.Result) {
		if r.Code != want[i] {
			t.Errorf("record %d: %v, want %v", i, r.Code, want[i])
		}
	}
}
