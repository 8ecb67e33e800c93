// Package fsm is the replicated state machine. It applies the commands of the Raft log to the
// state, in the same way on every node, and keeps an audit record of every request. DESIGN.md
// describes its parts.
//
// After a crash:
//
//   - The state reflects a prefix of the log, because each entry is written in one batch together
//     with its position. Raft replays the log, and Apply skips the entries that the state already
//     contains.
//   - A snapshot is either complete or absent. It is written under a temporary name, synced and
//     renamed.
//   - An interrupted restore leaves either the old state or the new one. The new state is unpacked,
//     verified and synced in its own directory before the file CURRENT points to it.
//
// If Apply cannot read or write an entry, the node halts (Options.Halt) before any of the entry's
// changes are visible.
//
// # Conventions
//
// Unless a comment says otherwise, an int64 timestamp is cluster time in Unix milliseconds, and an
// int64 duration is in milliseconds. A field named Changed holds the Raft index of the object's
// last change, and is set by Apply. A field named MAC authenticates the object; see MACed. A field
// named By holds the principal who made the change.
//
// A command (a Body) reports failure with a Code in its Result, not with an error. Names that begin
// with Obj are the keys of stored objects, for Read.Object and Store.Index.
package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/internal/format"
)

var (
	_ raft.FSM                = (*Store)(nil)
	_ raft.ConfigurationStore = (*Store)(nil)
)

// errClosed is returned by reads after Close.
var errClosed = errors.New("state store is closed")

// Options configures a Store. Dir is required.
type Options struct {
	Dir    string
	FS     vfs.FS // nil: the operating system's file system
	Logger *slog.Logger
	// Halt is called with the reason when this node cannot safely continue. It should exit the
	// process. If it returns, the store panics.
	Halt func(error)
	// Level is the highest feature level that this node supports. 0 means HighestLevel. Upgrade
	// tests set it.
	Level uint32
	// CacheBytes limits the memory for decoded objects. 0 means 32 MiB.
	CacheBytes int

	Metrics prometheus.Registerer // nil: no metrics are registered
}

// Position identifies the last applied Raft entry.
type Position struct {
	Index, Term uint64
	RestoreID   uint64 // identifies the last restore of a snapshot or backup; 0: none
}

// Store is the state machine. It is safe for concurrent use. Its getters read this node's applied
// state, which may lag behind the leader's. They return false for a missing object, and do not
// verify MACs. The slices in a result may be shared with the cache, so the caller must not modify
// them.
//
// On disk, below Options.Dir:
//
//	CURRENT       the name of the database directory in use
//	db-000001/    a Pebble database; object.go lists its keys
type Store struct {
	dir          *db.Dir
	log          *slog.Logger
	halt         func(error)
	highestLevel uint32 // highest feature level that this build supports

	// mu guards the committed state. Apply and Restore hold the write lock while they publish
	// changes. All reads under one read lock therefore see the same entry, and a reader never
	// caches an outdated object.
	mu        sync.RWMutex
	db        *db.DB
	cache     *db.Cache
	position  Position
	time      int64 // cluster time, Unix milliseconds
	auditSize uint64
	history   uint64 // ID of the event history (event.go); the same on all nodes, unlike position.RestoreID
	closed    bool

	changed, notable, emitted broadcast
	waiters                   waiters

	exporting sync.Mutex // allows one Export at a time

	// applying is held by all writers: Apply, Restore, StoreConfiguration, BootstrapRestored, and
	// snapshots, which may advance the position.
	applying sync.Mutex
	// The following fields are guarded by the applying mutex.
	auditWriter auditlog.Writer
	sweeps      sweeps
}

// Keys of replicated counters. Each value is 8 bytes, big-endian.
const (
	keyTime    = "time"  // cluster time in ms
	keySize    = "size"  // leaves of the audit tree
	keyHistory = "epoch" // number of the history of events
)

// Keys of node-local data. They sort before all replicated keys.
const (
	localPrefix        = "\x00"
	localPosition      = "\x00position"
	localConfiguration = "\x00configuration"
	localRestored      = "\x00restored" // index of the state that was restored last, 8 bytes big-endian
)

// Open opens the store in opts.Dir, or creates one there. Call Recover before passing the store to
// Raft.
//
// It returns a *LevelError if the state needs a newer build, an *UnknownFormatError for state in
// another format, an error if the CURRENT file is damaged or is missing although a database exists,
// and the errors of Pebble and the file system.
func Open(opts Options) (*Store, error) {
	s := &Store{log: opts.Logger, halt: opts.Halt}
	if opts.FS == nil {
		opts.FS = vfs.Default
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	if s.halt == nil {
		s.halt = func(error) {}
	}
	if s.highestLevel = opts.Level; s.highestLevel == 0 {
		s.highestLevel = HighestLevel
	}
	if opts.CacheBytes == 0 {
		opts.CacheBytes = 32 << 20
	}
	s.cache = db.NewCache(opts.CacheBytes)
	s.dir = &db.Dir{
		FS: opts.FS, Path: opts.Dir, Log: s.log, Halt: s.halt,
		AppendOnly: append(auditlog.AppendOnlyPrefixes(), prefixRequest),
	}
	name, err := s.dir.Current(func(d *db.DB) (empty bool, _ error) {
		position, err := loadPosition(db.Pebble(d))
		return position == Position{}, err
	})
	if err != nil {
		return nil, err
	}
	d, err := s.dir.Open(name)
	if err != nil {
		return nil, err
	}
	if err := s.switchDatabase(d); err != nil {
		return nil, errors.Join(err, db.Pebble(d).Close())
	}
	if err := s.dir.SetCurrent(name); err != nil {
		return nil, errors.Join(err, db.Pebble(d).Close())
	}
	s.dir.RemoveStale(name)
	s.registerMetrics(opts.Metrics)
	return s, nil
}

// Close waits for running reads, flushes the state and closes it. Later reads find nothing. It
// returns Pebble's errors, and nil on later calls.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.wake()
	s.mu.Unlock()
	s.db.Drain() // mu is released, because readers may need it to finish
	s.mu.Lock()
	defer s.mu.Unlock()
	flushed := db.Pebble(s.db).Flush()
	return errors.Join(flushed, db.Pebble(s.db).Close())
}

// switchDatabase makes d the committed state. The caller must hold mu, except during Open.
func (s *Store) switchDatabase(d *db.DB) error {
	if err := checkLevel(s, db.Pebble(d)); err != nil {
		return err
	}
	position, err := loadPosition(db.Pebble(d))
	if err != nil {
		return err
	}
	now, err := loadUint64(db.Pebble(d), keyTime)
	if err != nil {
		return err
	}
	size, err := loadUint64(db.Pebble(d), keySize)
	if err != nil {
		return err
	}
	history, err := loadUint64(db.Pebble(d), keyHistory)
	if err != nil {
		return err
	}
	log, err := openAuditLog(db.Pebble(d))
	if err != nil {
		return err
	}
	if err := auditlog.Reset(&s.auditWriter, log, size); err != nil {
		return err
	}
	s.db, s.position, s.time, s.auditSize = d, position, int64(now), size
	s.history = history
	s.sweeps = sweeps{}
	s.cache.Clear()
	s.waiters.signalAll()
	return nil
}

// fatal halts the node. Continuing could let its state diverge from the other nodes, or acknowledge
// a change that is not stored.
func (s *Store) fatal(err error) {
	s.halt(err)
	panic(err)
}

// lookup returns an object from the committed state, or nil if it is absent. The caller must hold
// s.mu or s.applying.
func (s *Store) lookup(name string) object {
	if o, known := s.cache.Get(name); known {
		return o
	}
	if s.closed {
		return nil
	}
	data, closer, err := db.Pebble(s.db).Get([]byte(name))
	if errors.Is(err, pebble.ErrNotFound) {
		s.cacheObject(name, nil, 0)
		return nil
	}
	if err != nil {
		s.fatal(fmt.Errorf("read state: %w", err))
	}
	o, err := decodeObject(name, data)
	size := len(data)
	if err := errors.Join(err, closer.Close()); err != nil {
		s.fatal(fmt.Errorf("read state: object %q: %w", name, err))
	}
	s.cacheObject(name, o, size)
	return o
}

// cacheObject caches an object with its encoded size in bytes. A nil o records that the object is
// absent. It does nothing for uncached kinds.
func (s *Store) cacheObject(name string, o object, size int) {
	if !kindOf(name).uncached {
		s.cache.Put(name, o, size)
	}
}

// cacheWritten updates the cache for an object that was just written or deleted.
func (s *Store) cacheWritten(name string, o object, size int) {
	if kindOf(name).cold {
		s.cache.Remove(name)
	} else {
		s.cacheObject(name, o, size)
	}
}

// finder looks up objects, in the committed state (Store) or with the changes of an entry (tx).
type finder interface{ lookup(name string) object }

// find returns the named object as a *T, or nil if it is absent.
func find[T any](f finder, name string) *T {
	if o := f.lookup(name); o != nil {
		return o.(*T)
	}
	return nil
}

// read returns a copy of an object of the committed state.
func read[T any](s *Store, name string) (T, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if o := find[T](s, name); o != nil {
		return *o, true
	}
	var none T
	return none, false
}

// acquire returns the current database for reading, or nil after Close. The caller must release it.
func (s *Store) acquire() *db.DB {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil
	}
	s.db.Acquire()
	return s.db
}

func loadUint64(r pebble.Reader, key string) (uint64, error) {
	data, closer, err := r.Get([]byte(key))
	if errors.Is(err, pebble.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read state: %w", err)
	}
	defer closer.Close()
	if len(data) != 8 {
		return 0, fmt.Errorf("read state: %q: %w", key, ErrMalformed)
	}
	return binary.BigEndian.Uint64(data), nil
}

// positionFormat is the first byte of the stored position.
const positionFormat = 2

func (p Position) encode() []byte {
	out := append(make([]byte, 0, 25), positionFormat)
	out = binary.BigEndian.AppendUint64(out, p.Index)
	out = binary.BigEndian.AppendUint64(out, p.Term)
	return binary.BigEndian.AppendUint64(out, p.RestoreID)
}

func loadPosition(r pebble.Reader) (Position, error) {
	data, closer, err := r.Get([]byte(localPosition))
	if errors.Is(err, pebble.ErrNotFound) {
		return Position{}, nil
	}
	if err != nil {
		return Position{}, fmt.Errorf("read position: %w", err)
	}
	defer closer.Close()
	if err := format.Check("position", data, positionFormat); err != nil {
		return Position{}, err
	}
	if len(data) != 25 {
		return Position{}, fmt.Errorf("read position: %w", ErrMalformed)
	}
	return Position{
		Index:     binary.BigEndian.Uint64(data[1:]),
		Term:      binary.BigEndian.Uint64(data[9:]),
		RestoreID: binary.BigEndian.Uint64(data[17:]),
	}, nil
}
