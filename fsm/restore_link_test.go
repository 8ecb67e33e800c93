package fsm_test

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

// wrapped wraps a snapshot reader, as Raft does before it calls Restore.
type wrapped struct{ io.ReadCloser }

func (w wrapped) WrappedReadCloser() io.ReadCloser { return w.ReadCloser }

func TestReceivedStateIsWrittenOnce(t *testing.T) {
	from := newReplica(t)
	historyOf(from, 30)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	store, err := fsm.Open(fsm.Options{Dir: filepath.Join(dir, "state")})
	must(err)
	defer store.Close()
	snaps, err := store.OpenSnapshots(snapshot.Options{Dir: filepath.Join(dir, "snapshots")})
	must(err)
	must(receive(&replica{snaps: snaps}, 30, 1, streamOf(t, from)))
	list, _ := snaps.List()
	_, r, err := snaps.Open(list[0].ID)
	must(err)
	defer r.Close()
	// Compare the sstables when the snapshot stream reaches its end. Later would be too late,
	// because a compaction may replace them as soon as the restored database is opened.
	compared := 0
	end := atEnd(func() {
		tables, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*", "db", "*.sst"))
		for _, table := range tables {
			received, err := os.Stat(table)
			must(err)
			used, err := os.Stat(filepath.Join(dir, "state", "db-000002", filepath.Base(table)))
			must(err)
			if compared++; !os.SameFile(received, used) {
				t.Errorf("%s was copied", filepath.Base(table))
			}
		}
	})
	must(store.Restore(struct {
		io.Reader
		wrapped
	}{io.MultiReader(r, end), wrapped{r}}))
	if compared == 0 || store.AuditSize() != from.store.AuditSize() {
		t.Errorf("%d tables, %d of %d records", compared, store.AuditSize(), from.store.AuditSize())
	}
}

type atEnd func()

func (f atEnd) Read([]byte) (int, error) { f(); return 0, io.EOF }
