package fsm_test

import (
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
	"github.com/hizo/hizo/fsm/snapshot"
)

// exportFS observes the file operations on an export's sstables.
type exportFS struct {
	vfs.FS
	linked func()
	read   atomic.Int64 // number of bytes read
	rotten bool         // reads return corrupted bytes
}

func (fs *exportFS) Link(from, to string) error {
	if fs.linked != nil {
		fs.linked()
	}
	return fs.FS.Link(from, to)
}

func (fs *exportFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err == nil && strings.Contains(name, "export") && strings.HasSuffix(name, ".sst") {
		f = exportedTable{f, fs}
	}
	return f, err
}

type exportedTable struct {
	vfs.File
	fs *exportFS
}

func (f exportedTable) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	if f.fs.read.Add(int64(n)); f.fs.rotten && n > 0 {
		p[0] ^= 1
	}
	return n, err
}

// exportFixture returns a fixture with a snapshot of its whole state.
func exportFixture(t *testing.T) (*fixture, *exportFS, *snapshot.Store) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fs := &exportFS{FS: vfs.NewMem()}
	s, err := fsm.Open(fsm.Options{Dir: "state", FS: fs})
	check(err)
	t.Cleanup(func() { check(s.Close()) })
	w := &fixture{Builder: &fsmtest.Builder{}, t: t, s: s}
	w.ok(w.Genesis(), w.Vault("ml"))
	for range 100 {
		w.ok(w.Command("user/alice", "list", "ml", nil))
	}
	snaps, err := s.OpenSnapshots(snapshot.Options{Dir: "snapshots"})
	check(err)
	// The test flushes too rarely to trigger a compaction. The live database therefore keeps using
	// the same sstables as the snapshot.
	fsmSnapshot, err := s.Snapshot()
	check(err)
	sink, err := snaps.Create(1, s.Position().Index, s.Position().Term, raft.Configuration{}, 1, nil)
	check(err)
	check(fsmSnapshot.Persist(sink))
	return w, fs, snaps
}

func TestApplyGoesOnDuringAnExport(t *testing.T) {
	w, fs, _ := exportFixture(t)
	applied := make(chan struct{})
	fs.linked = sync.OnceFunc(func() {
		go func() {
			w.s.Apply(w.Entry(w.Put("ml", "db", 1)))
			close(applied)
		}()
		select {
		case <-applied:
		case <-time.After(5 * time.Second):
			t.Error("Apply waits while the tables are linked")
		}
	})
	before := w.s.AuditSize()
	s := restored(t, w.s) // also checks the export's metadata against its contents
	<-applied
	if s.AuditSize() != before || w.s.AuditSize() != before+1 {
		t.Errorf("%d records before, %d exported, %d now", before, s.AuditSize(), w.s.AuditSize())
	}
}

func TestExportReadsTablesOnce(t *testing.T) {
	w, fs, snaps := exportFixture(t)
	for _, fs.rotten = range []bool{false, true} {
		fs.read.Store(0)
		e, err := w.s.Export(fsm.ExportOptions{Snapshots: snaps})
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(io.Discard, e)
		if err = errors.Join(err, e.Close()); fs.rotten && !errors.Is(err, snapshot.ErrDamaged) ||
			!fs.rotten && err != nil {
			t.Errorf("a table has changed since the snapshot: %t; the export ends with %v", fs.rotten, err)
		}
		if read := fs.read.Load(); read == 0 || read > e.Bytes {
			t.Errorf("%d bytes were read for an export of %d", read, e.Bytes)
		}
	}
}
