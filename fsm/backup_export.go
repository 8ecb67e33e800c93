package fsm

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Export is the whole state as of one entry, as the stream that Store.Restore reads. Reading fails
// with ErrDamaged if a file does not match its checksum, because such a stream could not be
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
	Snapshots *Snapshots   // of this store; they have the checksums of most tables
	Pace      func() error // is called before each read of a file, and may wait; an error ends the export
}

const exportDir = "export" + tmpSuffix

// Export returns a consistent copy of the state while Apply continues. It blocks until the previous
// export is closed, so the caller must close the result. It returns an error if the store is
// closed, the error of opts.Pace, and those of Pebble and the file system.
func (s *Store) Export(opts ExportOptions) (*Export, error) {
	s.exporting.Lock()
	dir := s.fs.PathJoin(s.dir, exportDir)
	done := func() {
		if err := s.fs.RemoveAll(dir); err != nil {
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
	if err := s.fs.RemoveAll(dir); err != nil {
		return nil, err
	}
	db, err := s.flushed(s.Position().RestoreID, 0, 0)
	if err != nil {
		return nil, err
	}
	err = pebbleOf(db).Checkpoint(dir)
	db.release()
	if err != nil {
		return nil, err
	}
	e, err := s.exportOf(dir)
	if err != nil {
		return nil, err
	}
	known := func(string, int64) []byte { return nil }
	if opts.Snapshots != nil {
		known = opts.Snapshots.known(db.name)
	}
	fs := &checkedFS{FS: s.fs, pace: opts.Pace, files: map[string]manifestFile{}}
	files, err := describe(fs, dir, known)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		fs.files[f.Name] = f
	}
	cluster, _ := s.Cluster()
	m := manifest{Cluster: cluster.ID, Index: e.At.Index, Term: e.At.Term, Files: files}
	head := streamHead(&m, m.Index, m.Term)
	e.Bytes = int64(len(head)) + m.size()
	e.ReadCloser = &streamReader{fs: fs, dir: dir, lead: head, files: files, done: done}
	return e, nil
}

// exportOf reads from a Pebble checkpoint which entry was its last. A checkpoint holds whole
// entries only (see openPebble).
func (s *Store) exportOf(dir string) (*Export, error) {
	db, err := pebble.Open(dir, &pebble.Options{FS: s.fs, ReadOnly: true, LoggerAndTracer: pebbleLogger{log: s.log, halt: s.halt}})
	if err != nil {
		return nil, err
	}
	at, errAt := loadPosition(db)
	now, errTime := loadUint64(db, keyTime)
	size, errSize := loadUint64(db, keySize)
	err = errors.Join(errAt, errTime, errSize, db.Close(), s.fs.RemoveAll(s.fs.PathJoin(dir, "LOCK")))
	return &Export{At: at, Time: int64(now), Records: size}, err
}

// checkedFS paces the reads of an export, and compares the files that it knows with their
// checksums.
type checkedFS struct {
	vfs.FS
	pace  func() error            // may be nil
	files map[string]manifestFile // by name
}

func (fs *checkedFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(path, opts...)
	if err != nil {
		return nil, err
	}
	return &checkedFile{File: f, pace: fs.pace, want: fs.files[fs.PathBase(path)], sum: sha256.New()}, nil
}

type checkedFile struct {
	vfs.File
	pace func() error
	want manifestFile // zero: not known yet
	sum  hash.Hash
	read int64
}

func (f *checkedFile) Read(p []byte) (int, error) {
	if f.pace != nil {
		if err := f.pace(); err != nil {
			return 0, err
		}
	}
	n, err := f.File.Read(p)
	if f.want.Sum == nil {
		return n, err
	}
	f.sum.Write(p[:n])
	if f.read += int64(n); f.read == f.want.Size && !bytes.Equal(f.sum.Sum(nil), f.want.Sum) {
		return 0, fmt.Errorf("%w: file %q has changed on this node's disk: let another node lead, and check the disk", ErrDamaged, f.want.Name)
	}
	return n, err
}
