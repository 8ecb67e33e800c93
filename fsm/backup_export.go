package fsm

import (
	"errors"
	"fmt"
	"io"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/snapshot"
)

// Export is the whole state as of one entry, as the stream that Store.Restore reads. Reading fails
// with snapshot.ErrDamaged if a file does not match its checksum, because such a stream could not be
// restored.
type Export struct {
	io.ReadCloser
	At      Position
	Time    int64  // cluster time
	Records uint64 // audit records
	Bytes   int64
}

// ExportOptions make an export cheaper for a running node. Both may be nil.
type ExportOptions struct {
	Snapshots *snapshot.Store // of this store; they have the checksums of most tables
	Pace      func() error    // is called before each read of a file, and may wait; an error ends the export
}

// Export returns a consistent copy of the state while Apply continues. It blocks until the previous
// export is closed, so the caller must close the result. It returns an error if the store is
// closed, the error of opts.Pace, and those of Pebble and the file system.
func (s *Store) Export(opts ExportOptions) (*Export, error) {
	s.exporting.Lock()
	dir := s.dir.Join(db.ExportDir)
	done := func() {
		if err := s.dir.FS.RemoveAll(dir); err != nil {
			s.log.Error("remove the files of an export; the next start tries again", "error", err)
		}
		s.exporting.Unlock()
	}
	e, err := s.export(dir, opts, done)
	if err != nil {
		done()
		return nil, fmt.Errorf("export the state: %w", err)
	}
	return e, nil
}

func (s *Store) export(dir string, opts ExportOptions, done func()) (*Export, error) {
	if err := s.dir.FS.RemoveAll(dir); err != nil {
		return nil, err
	}
	d, err := s.flushUpTo(s.Position().RestoreID, 0, 0)
	if err != nil {
		return nil, err
	}
	err = db.Pebble(d).Checkpoint(dir)
	d.Release()
	if err != nil {
		return nil, err
	}
	e, err := s.exportOf(dir)
	if err != nil {
		return nil, err
	}
	cluster, _ := s.Cluster()
	src := snapshot.Source{
		FS: s.dir.FS, Dir: dir, Cluster: cluster.ID, Index: e.At.Index, Term: e.At.Term, Pace: opts.Pace, Done: done,
	}
	if opts.Snapshots != nil {
		src.Known = opts.Snapshots.Checksums(d.Name())
	}
	if e.ReadCloser, e.Bytes, err = snapshot.NewStream(src); err != nil {
		return nil, err
	}
	return e, nil
}

// exportOf reads from a Pebble checkpoint which entry was its last. A checkpoint holds whole
// entries only.
func (s *Store) exportOf(dir string) (*Export, error) {
	d, err := db.OpenReadOnly(s.dir, db.ExportDir)
	if err != nil {
		return nil, err
	}
	at, errAt := loadPosition(d)
	now, errTime := loadUint64(d, keyTime)
	size, errSize := loadUint64(d, keySize)
	err = errors.Join(errAt, errTime, errSize, d.Close(), s.dir.FS.RemoveAll(s.dir.FS.PathJoin(dir, "LOCK")))
	return &Export{At: at, Time: int64(now), Records: size}, err
}
