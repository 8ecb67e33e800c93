// Package snapshot stores Raft snapshots of the state machine, and defines the stream in which they
// are sent to other nodes and written to backups.
//
// A snapshot is a Pebble checkpoint with a manifest of SHA-256 checksums. It is written under a
// temporary name, synced and then renamed, so a crash leaves either a complete snapshot or none.
// The package treats the files as opaque and has no access to the live database.
package snapshot

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/internal/format"
)

var _ raft.SnapshotStore = (*Store)(nil)

// Options configures a Store. Dir, FS, Logger and Cluster are required. Callers of
// fsm.Store.OpenSnapshots need to set only Dir.
type Options struct {
	Dir    string // must be on the same file system as the state database, whose files are hard-linked
	FS     vfs.FS
	Logger *slog.Logger
	Keep   int // number of snapshots to retain; 0 means 2
	// Room, if not nil, checks for free disk space. It returns an error if the disk cannot hold
	// `size` more bytes.
	Room func(size int64) error
	// Cluster returns the ID of this node's cluster, or false if it has none yet. Snapshots of
	// other clusters are rejected.
	Cluster func() ([16]byte, bool)
}

// Store is a raft.SnapshotStore. Its snapshots are Pebble checkpoints.
//
// On disk, below Options.Dir:
//
//	TERM-INDEX-N/meta    a Meta, with a checksum
//	TERM-INDEX-N/db/     the files of a Pebble checkpoint
//	TERM-INDEX-N.tmp/    an unfinished snapshot; removed at startup
type Store struct {
	cluster func() ([16]byte, bool)
	fs      vfs.FS
	dir     string
	log     *slog.Logger
	keep    int
	room    func(int64) error

	transferred atomic.Uint64

	mu         sync.Mutex
	stored     []*Meta // newest first
	pins       map[string]int
	lastNumber int
}

// Meta describes a stored snapshot. It is the content of the snapshot's meta file.
type Meta struct {
	ID                 string
	Version            int
	Index, Term        uint64
	Configuration      []byte
	ConfigurationIndex uint64
	Number             int
	// RestoreID is the value that fsm.Position.RestoreID had when the snapshot was taken. For a
	// snapshot received from another node, it is the value that Position.RestoreID will have after
	// the snapshot is restored.
	RestoreID uint64
	// Database is the name of the database from which the snapshot was taken. It is empty for a
	// snapshot received from another node. Snapshots of the same database share sstables, whose
	// checksums can be reused.
	Database string
	Manifest Manifest
}

const (
	metaFile   = "meta"
	metaFormat = 2
	filesDir   = "db"
	tmpSuffix  = ".tmp"
)

// Open opens the snapshots in opts.Dir, and removes unfinished ones. It returns the file system's
// errors. It also returns an error for a damaged snapshot. Ignoring such a snapshot could leave a
// gap between the state and the start of the Raft log.
func Open(opts Options) (*Store, error) {
	s := &Store{
		cluster: opts.Cluster, fs: opts.FS, dir: opts.Dir, log: opts.Logger, keep: opts.Keep, room: opts.Room,
		pins: map[string]int{},
	}
	if s.keep <= 0 {
		s.keep = 2
	}
	if err := db.MakeDir(s.fs, s.dir); err != nil {
		return nil, fmt.Errorf("make snapshot directory: %w", err)
	}
	names, err := s.fs.List(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, tmpSuffix) {
			if err := s.fs.RemoveAll(s.fs.PathJoin(s.dir, name)); err != nil {
				return nil, fmt.Errorf("remove an unfinished snapshot: %w", err)
			}
			continue
		}
		snap, err := s.load(name)
		if err != nil {
			return nil, fmt.Errorf("snapshot %s: %w; if there is a newer snapshot, remove this one; otherwise restore this node from its peers",
				s.fs.PathJoin(s.dir, name), err)
		}
		s.stored = append(s.stored, snap)
		s.lastNumber = max(s.lastNumber, snap.Number)
	}
	s.sort()
	s.reap(s.keep)
	return s, nil
}

func (s *Store) load(name string) (*Meta, error) {
	data, err := db.ReadFile(s.fs, s.fs.PathJoin(s.dir, name, metaFile))
	if err != nil {
		return nil, err
	}
	snap, err := DecodeMeta(data)
	if err == nil && snap.ID != name {
		err = fmt.Errorf("%w: it calls itself %q", ErrDamaged, snap.ID)
	}
	return snap, err
}

// EncodeMeta returns the contents of a meta file: the encoding of snap, followed by its SHA-256.
func EncodeMeta(snap *Meta) []byte {
	data := format.Encode(metaFormat, snap)
	sum := sha256.Sum256(data)
	return append(data, sum[:]...)
}

// DecodeMeta decodes the output of EncodeMeta. It returns ErrDamaged for invalid data, and an
// *fsm.UnknownFormatError for an unknown format version.
func DecodeMeta(data []byte) (*Meta, error) {
	if len(data) < sha256.Size {
		return nil, fmt.Errorf("%w: it is too short", ErrDamaged)
	}
	data, sum := data[:len(data)-sha256.Size], data[len(data)-sha256.Size:]
	if got := sha256.Sum256(data); !bytes.Equal(got[:], sum) {
		return nil, fmt.Errorf("%w: checksum", ErrDamaged)
	}
	if err := format.Check("snapshot", data, metaFormat); err != nil {
		return nil, err
	}
	snap := new(Meta)
	if err := format.Decode(data[1:], snap); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return snap, snap.Manifest.check()
}

func (s *Store) sort() {
	slices.SortFunc(s.stored, func(a, b *Meta) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(b.Term, a.Term), cmp.Compare(b.Number, a.Number))
	})
}

// RemoveOlder removes all snapshots except the newest one and those that are being read.
func (s *Store) RemoveOlder() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reap(1)
}

// Transferred returns the total number of Read and Write calls on snapshot streams so far. It never
// blocks.
func (s *Store) Transferred() uint64 { return s.transferred.Load() }

// reap removes all but the newest `keep` snapshots. It skips snapshots that are being read. Every
// caller except Open must hold mu.
func (s *Store) reap(keep int) {
	kept := s.stored[:0]
	for i, snap := range s.stored {
		if i < keep || s.pins[snap.ID] > 0 {
			kept = append(kept, snap)
			continue
		}
		// Rename the snapshot first, so that a partially removed one does not look complete after a
		// crash.
		path := s.fs.PathJoin(s.dir, snap.ID)
		err := s.fs.Rename(path, path+tmpSuffix)
		if err == nil {
			err = s.fs.RemoveAll(path + tmpSuffix)
		}
		if err != nil {
			s.log.Error("can't remove an old snapshot; the next snapshot tries again", "snapshot",
				snap.ID, "error", err)
			kept = append(kept, snap)
		}
	}
	clear(s.stored[len(kept):])
	s.stored = kept
}

func (snap *Meta) raftMeta() *raft.SnapshotMeta {
	return &raft.SnapshotMeta{
		Version: raft.SnapshotVersion(snap.Version), ID: snap.ID, Index: snap.Index, Term: snap.Term,
		Configuration: raft.DecodeConfiguration(snap.Configuration), ConfigurationIndex: snap.ConfigurationIndex,
		Size: int64(len(snap.Header())) + snap.Manifest.size(),
	}
}

// Header returns the part of the snapshot's stream that precedes the files.
func (snap *Meta) Header() []byte { return EncodeHeader(&snap.Manifest, snap.Index, snap.Term) }

// List implements raft.SnapshotStore. It returns the newest snapshot first, and never fails.
func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*raft.SnapshotMeta
	for _, snap := range s.stored {
		out = append(out, snap.raftMeta())
	}
	return out, nil
}

// NewestMeta returns the metadata of the newest snapshot, or nil if there is no snapshot.
func (s *Store) NewestMeta() *Meta {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.stored) == 0 {
		return nil
	}
	return s.stored[0]
}

// Newest returns the Raft index and term of the newest snapshot, or zeros if there is no snapshot.
func (s *Store) Newest() (index, term uint64) {
	if snap := s.NewestMeta(); snap != nil {
		return snap.Index, snap.Term
	}
	return 0, 0
}

// Open implements raft.SnapshotStore. It returns an error if no snapshot has the given ID. The
// snapshot is not deleted before the returned reader is closed.
func (s *Store) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.stored, func(snap *Meta) bool { return snap.ID == id })
	if i < 0 {
		return nil, nil, fmt.Errorf("no snapshot %q", id)
	}
	snap := s.stored[i]
	s.pins[id]++
	return snap.raftMeta(), &streamReader{
		fs: s.fs, dir: s.fs.PathJoin(s.dir, id, filesDir), header: snap.Header(), files: snap.Manifest.Files,
		done: func() { s.unpin(id) }, reads: &s.transferred,
	}, nil
}

func (s *Store) unpin(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pins[id]--; s.pins[id] == 0 {
		delete(s.pins, id)
	}
	s.reap(s.keep)
}

// Create implements raft.SnapshotStore. For a local snapshot, the state machine's Persist method
// puts a Pebble checkpoint into the returned sink. For a snapshot from another node, the sink
// unpacks and verifies the stream as it arrives. Create returns an error if version is not 1, or if
// the directory cannot be created.
func (s *Store) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	if version != 1 {
		return nil, fmt.Errorf("snapshot version %d is not supported", version)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastNumber++
	id := fmt.Sprintf("%d-%d-%d", term, index, s.lastNumber)
	k := &Sink{snaps: s, tmp: s.fs.PathJoin(s.dir, id+tmpSuffix), snap: &Meta{
		ID: id, Version: int(version), Index: index, Term: term, Number: s.lastNumber,
		Configuration: raft.EncodeConfiguration(configuration), ConfigurationIndex: configurationIndex,
	}}
	if err := s.fs.MkdirAll(k.tmp, 0o700); err != nil {
		return nil, fmt.Errorf("make snapshot: %w", err)
	}
	return k, nil
}

// Checksums returns a function that looks up the sstable checksums that earlier snapshots of the
// given database recorded. Sstables are immutable, so a known checksum need not be computed again.
func (s *Store) Checksums(database string) Checksums {
	sums := map[string]File{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, snap := range s.stored {
		if snap.Database == database {
			for _, f := range snap.Manifest.Files {
				sums[f.Name] = f
			}
		}
	}
	return func(name string, size int64) []byte {
		if f, ok := sums[name]; ok && strings.HasSuffix(name, ".sst") && f.Size == size {
			return f.Sum
		}
		return nil
	}
}

// publish makes a complete snapshot visible. It writes the meta file, renames the temporary
// directory, and syncs the parent directory.
func (s *Store) publish(k *Sink) error {
	if err := db.WriteFile(s.fs, k.tmp, metaFile, EncodeMeta(k.snap)); err != nil {
		return err
	}
	if err := s.fs.Rename(k.tmp, s.fs.PathJoin(s.dir, k.snap.ID)); err != nil {
		return err
	}
	s.mu.Lock()
	s.stored = append(s.stored, k.snap)
	s.sort()
	s.mu.Unlock()
	if err := db.SyncDir(s.fs, s.dir); err != nil {
		// The snapshot exists but might not survive a crash. Return the error, so that Raft does
		// not truncate its log.
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reap(s.keep)
	return nil
}

// Sink is a snapshot that is being written. It implements raft.SnapshotSink. Use Write for a
// snapshot received from another node, and CommitCheckpoint for a local snapshot.
type Sink struct {
	snaps *Store
	snap  *Meta
	tmp   string

	pipe     *io.PipeWriter // feeds the goroutine that unpacks the stream
	unpacked chan error
	ready    bool // true once the files and the manifest are complete
	closed   bool
	result   error
}

// ID implements raft.SnapshotSink. It returns "TERM-INDEX-N".
func (k *Sink) ID() string { return k.snap.ID }

// Position returns the Raft index and term of the snapshot.
func (k *Sink) Position() (index, term uint64) { return k.snap.Index, k.snap.Term }

// CheckpointDir returns the path at which a local snapshot's Pebble checkpoint must be created.
func (k *Sink) CheckpointDir() string { return k.snaps.fs.PathJoin(k.tmp, filesDir) }

// CommitCheckpoint turns the Pebble checkpoint in CheckpointDir into a stored snapshot, and closes
// the sink. It stores the last two arguments as Meta.RestoreID and Meta.Database. It returns any
// file system error.
func (k *Sink) CommitCheckpoint(cluster [16]byte, restoreID uint64, database string) error {
	files, err := checksumFiles(k.snaps.fs, k.CheckpointDir(), k.snaps.Checksums(database))
	if err != nil {
		return fmt.Errorf("snapshot %s: %w", k.snap.ID, err)
	}
	k.snap.Manifest = Manifest{Cluster: cluster, Index: k.snap.Index, Term: k.snap.Term, Files: files}
	k.snap.RestoreID, k.snap.Database = restoreID, database
	k.ready = true
	return k.Close()
}

// Write unpacks the next bytes of a snapshot stream from another node. It can return
// ErrOtherCluster, or an error from ReadHeader, Unpack or Options.Room. Unpacking runs in the
// background, so an error may be returned only by a later Write or by Close.
func (k *Sink) Write(p []byte) (int, error) {
	if k.pipe == nil {
		r, w := io.Pipe()
		k.pipe, k.unpacked = w, make(chan error, 1)
		go func() {
			err := k.receive(r)
			r.CloseWithError(errors.Join(err, io.ErrClosedPipe))
			k.unpacked <- err
		}()
	}
	n, err := k.pipe.Write(p)
	k.snaps.transferred.Add(1)
	return n, err
}

func (k *Sink) receive(r io.Reader) error {
	m, _, _, err := ReadHeader(r)
	if err != nil {
		return err
	}
	if id, ok := k.snaps.cluster(); ok && m.Cluster != [16]byte{} && m.Cluster != id {
		return ErrOtherCluster
	}
	if k.snaps.room != nil {
		if err := k.snaps.room(m.size()); err != nil {
			return err
		}
	}
	k.snap.Manifest = m
	k.snap.RestoreID = RestoreID(k.snap.Header())
	return Unpack(r, k.snaps.fs, k.CheckpointDir(), &m)
}

// Close finishes the snapshot and adds it to the store. It returns ErrDamaged if the snapshot is
// incomplete, or an error from Write or the file system. After an error, the snapshot is removed.
// Later calls return the same result.
func (k *Sink) Close() error {
	if k.closed {
		return k.result
	}
	k.closed = true
	k.result = k.finish()
	if k.result != nil {
		k.result = fmt.Errorf("snapshot %s: %w", k.snap.ID, k.result)
		k.remove()
	}
	return k.result
}

func (k *Sink) finish() error {
	if k.pipe != nil {
		if err := k.pipe.Close(); err != nil {
			return err
		}
		if err := <-k.unpacked; err != nil {
			return err
		}
		k.ready = true
	}
	if !k.ready {
		return fmt.Errorf("%w: it is empty", ErrDamaged)
	}
	return k.snaps.publish(k)
}

// Cancel discards the snapshot. It does nothing if the sink is already closed. It returns any error
// from the file system.
func (k *Sink) Cancel() error {
	if k.closed {
		return nil
	}
	k.closed, k.result = true, errors.New("snapshot was canceled")
	if k.pipe != nil {
		k.pipe.CloseWithError(k.result)
		<-k.unpacked
	}
	return k.remove()
}

func (k *Sink) remove() error {
	err := k.snaps.fs.RemoveAll(k.tmp)
	if err != nil {
		k.snaps.log.Error("can't remove an unfinished snapshot; the next start tries again", "snapshot",
			k.snap.ID, "error", err)
	}
	return err
}
