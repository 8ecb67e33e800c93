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
// A command reports failure through Result.Code, not through an error. Constants and functions with
// the prefix Obj, such as ObjUser, give the database keys of stored objects. Use these keys in
// Read.Object and with Store.Index.
package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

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
	FS     vfs.FS // if nil, the operating system's file system is used
	Logger *slog.Logger
	// Halt is called with the reason when this node cannot safely continue. It should exit the
	// process. If it returns, the store panics.
	Halt func(error)
	// Level is the highest feature level that this node supports. 0 means HighestLevel. Upgrade
	// tests set it to simulate other builds.
	Level uint32
	// CacheBytes limits the memory for decoded objects. 0 means 32 MiB.
	CacheBytes int
	// Room, if set, is asked whether a compaction may write `size` more bytes. It returns an error
	// to deny the write.
	Room func(size int64) error

	Metrics prometheus.Registerer // if nil, no metrics are registered
}

// Position identifies the last applied Raft entry.
type Position struct {
	Index, Term uint64
	RestoreID   uint64 // identifies the last restore from a snapshot or backup; 0 if there was none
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
	// changes. A reader that holds the read lock therefore sees a consistent state, and never
	// caches an outdated object.
	mu        sync.RWMutex
	db        *db.DB
	cache     *db.Cache
	position  Position
	time      int64 // cluster time, Unix milliseconds
	auditSize uint64
	history   uint64 // event history ID (see Cursor); the same on all nodes, unlike position.RestoreID
	closed    bool

	changed, notable, emitted broadcast
	waiters                   waiters

	deletedValues atomic.Uint64 // see Garbage

	exporting sync.Mutex // allows one Export at a time

	// The `applying` mutex serializes writes to the database: Apply, Restore, StoreConfiguration
	// and BootstrapRestored. Snapshots also lock it, because taking one may update the stored
	// position.
	applying sync.Mutex
	// The following fields are guarded by the applying mutex.
	auditWriter auditlog.Writer
	sweeps      sweeps
}

// Database keys of replicated counters. Each value is 8 bytes, big-endian.
const (
	keyTime    = "time"  // cluster time in ms
	keySize    = "size"  // number of records in the audit log
	keyHistory = "epoch" // event history ID (see Cursor)
)

// Database keys of node-local data. They sort before all replicated keys.
const (
	localPrefix        = "\x00"
	localPosition      = "\x00position"
	localConfiguration = "\x00configuration"
	// Raft index of the most recently restored state, as 8 big-endian bytes
	localRestored = "\x00restored"
)

// Open opens the store in opts.Dir, or creates one there. Call Recover before passing the store to
// Raft.
//
// Open returns a *LevelError if the state needs a newer build, and an *UnknownFormatError if the
// state has an unknown format. It returns an error if the CURRENT file is damaged, or is missing
// although a database exists. It also returns errors from Pebble and the file system.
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
		FS: opts.FS, Path: opts.Dir, Log: s.log, Halt: s.halt, Room: opts.Room,
		Separate: slices.Concat([]string{prefixData}, auditlog.AppendOnlyPrefixes(), []string{prefixRequest}),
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

// Close waits for running reads, flushes the database and closes it. Reads after Close behave as if
// the store were empty. The first call returns any error from Pebble, and later calls return nil.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.wake()
	s.mu.Unlock()
	s.db.Drain() // called without holding mu, because readers may need mu to finish
	s.mu.Lock()
	defer s.mu.Unlock()
	flushed := db.Pebble(s.db).Flush()
	return errors.Join(flushed, db.Pebble(s.db).Close())
}

// Progress reports whether the store is idle, which means that no write is in progress. It also
// returns the index of the last applied entry. Like any read, it blocks while a writer holds s.mu.
func (s *Store) Progress() (idle bool, applied uint64) {
	if idle = s.applying.TryLock(); idle {
		s.applying.Unlock()
	}
	return idle, s.Position().Index
}

// switchDatabase makes d the store's current database, and loads its state. Every caller except
// Open must hold mu.
func (s *Store) switchDatabase(d *db.DB) error {
	if err := checkLevel(s, db.Pebble(d)); err != nil {
		return err
	}
	position, errPosition := loadPosition(db.Pebble(d))
	now, errTime := loadUint64(db.Pebble(d), keyTime)
	size, errSize := loadUint64(db.Pebble(d), keySize)
	history, errHistory := loadUint64(db.Pebble(d), keyHistory)
	log, errLog := openAuditLog(db.Pebble(d))
	if err := cmp.Or(errPosition, errTime, errSize, errHistory, errLog); err != nil {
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

// fatal halts the node and does not return. It is called for errors after which the node's state
// could diverge from that of the other nodes, or the node could acknowledge a change that is not
// stored.
func (s *Store) fatal(err error) {
	s.halt(err)
	panic(err)
}

// lookup returns an object from the committed state, or nil if it is absent. The caller must hold
// s.mu or s.applying.
func (s *Store) lookup(name string) object { return s.load(name, true) }

// load is like lookup, but adds the object to the cache only if `keep` is true.
func (s *Store) load(name string, keep bool) object {
	if o, known := s.cache.Get(name); known {
		return o
	}
	if s.closed {
		return nil
	}
	o, size, err := loadObject(db.Pebble(s.db), name)
	if err != nil {
		s.fatal(err)
	}
	if keep {
		s.cacheObject(name, o, size)
	}
	return o
}

// cacheObject caches an object, given its encoded size in bytes. A nil o records that the object is
// absent. It does nothing for object types that are marked as uncached.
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

// finder looks up objects by database key. A Store looks in the committed state. A tx also sees the
// uncommitted changes of the current Raft entry.
type finder interface{ lookup(name string) object }

// find returns the named object as a *T, or nil if it is absent.
func find[T any](f finder, name string) *T {
	if o := f.lookup(name); o != nil {
		return o.(*T)
	}
	return nil
}

// valueOf returns a shallow copy of the named object, or the zero value if it is absent.
func valueOf[T any](f finder, name string) (value T) {
	if o := find[T](f, name); o != nil {
		value = *o
	}
	return value
}

// read returns a shallow copy of the named object from the committed state, and whether the object
// exists.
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

// loadObject reads an object and its encoded size, bypassing the cache. It returns nil if the
// object is absent.
func loadObject(r pebble.Reader, name string) (o object, size int, err error) {
	data, closer, err := r.Get([]byte(name))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, 0, nil
	}
	if err == nil {
		o, err = decodeObject(name, data)
		err = errors.Join(err, closer.Close())
	}
	if err != nil {
		return nil, 0, fmt.Errorf("read state: object %q: %w", name, err)
	}
	return o, len(data), nil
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

// positionFormat is the format version of an encoded Position, stored as its first byte.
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
