// Package logstore implements Raft's log store and stable store. It wraps raft-boltdb, and works
// around bugs in hashicorp/raft v1.7.3.
//
// The log is one bbolt database:
//
//	bucket "logs"  index (8 bytes, big endian) -> msgpack of raft.Log, whose Extensions end in a checksum (checksum.go)
//	bucket "conf"  "CurrentTerm" -> term (8 bytes, big endian), checksum
//	               "LastVote"    -> format, term, candidate, checksum (stable.go)
//	               "Journal"     -> the anchor of the journal (journal_format.go)
//
// The newest entries are kept in a separate journal file until they are moved to the database
// (journal.go).
//
// Each write is atomic: it is one bbolt transaction or one journal record. Old entries are deleted
// oldest first, in several transactions, so a crash never leaves a hole in the log. Conflicting
// entries at the end of the log are deleted in a single transaction.
//
// See StoreLogs and DeleteRange for the state of the log after a failed write. If a write exceeds
// its deadline, the process exits.
package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// Config configures a Store. Every field has a default, but a node with snapshots must set
// Snapshot.
type Config struct {
	// Snapshot returns the Raft index and term of the newest completed snapshot, or zeros if there
	// is none. Nearly every Store method calls it, so it must be fast. It must not call the Store.
	Snapshot func() (index, term uint64)

	WriteDeadline time.Duration // maximum duration of a write before the process exits; default 5 s
	LockTimeout   time.Duration // maximum wait for a file that another process has locked; default 1 s
	Exit          func(error)   // exits the process, possibly asynchronously; default os.Exit(1)
	Logger        *slog.Logger
	// BlocksFailover reports whether this node keeps another one from leading. Only then does a
	// write that exceeds WriteDeadline exit the process. It is called repeatedly while a write is
	// slow, and must not wait for the local disk. The default is true.
	BlocksFailover func() bool
	// Room returns an error if the disk lacks space to append this many bytes of commands. If Room
	// is nil, disk space is not checked.
	Room    func(bytes int) error
	Metrics prometheus.Registerer // metrics registry; nil disables metrics

	wrap        func(backend) backend // lets tests inject write failures
	journalSize int                   // size of a new journal in bytes; tests reduce it
}

// backend is the part of raft-boltdb that a Store uses.
type backend interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

const (
	// cacheEntries is the capacity of the entry cache. It is small because an entry can be 256 KiB.
	cacheEntries = 64
	// deleteChunk is the number of entries deleted per transaction. It bounds how long appends wait
	// for bbolt's single writer lock.
	deleteChunk = 128
)

// Store implements raft.LogStore and raft.StableStore. Do not wrap it in a raft.LogCache, which
// would return entries that GetLog hides. Store has its own cache.
type Store struct {
	path     string
	cfg      Config
	log      *slog.Logger
	file     backend        // uncached backend, with checksums
	cache    *raft.LogCache // cache of recent entries, layered on top of Store.file
	journal  *journal       // write-ahead journal through which Store.file writes
	vote     voteBuffer
	deadline time.Duration

	// mu guards the size index and the snapshot check. It is not held during a write.
	mu            sync.Mutex
	sizeIndex     sizeIndex
	snapshotCheck snapshotCheck

	purging sync.Mutex // serializes purgeInvalidated

	appendDuration prometheus.Histogram
}

var (
	_ raft.LogStore    = (*Store)(nil)
	_ raft.StableStore = (*Store)(nil)
)

// Open opens the store at path, or creates it. It reads the whole file once. If the file is
// damaged, Open returns an error and does not change the file.
func Open(path string, cfg Config) (*Store, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.WriteDeadline <= 0 {
		cfg.WriteDeadline = 5 * time.Second
	}
	if cfg.LockTimeout <= 0 {
		cfg.LockTimeout = time.Second
	}
	if cfg.Snapshot == nil {
		cfg.Snapshot = func() (uint64, uint64) { return 0, 0 }
	}
	if cfg.BlocksFailover == nil {
		cfg.BlocksFailover = func() bool { return true }
	}
	if cfg.Exit == nil {
		cfg.Exit = func(error) { os.Exit(1) }
	}
	raw, held, err := openFile(path, cfg.LockTimeout)
	if err != nil {
		return nil, err
	}
	if cfg.wrap != nil {
		raw = cfg.wrap(raw)
	}
	s := &Store{
		path:      path,
		cfg:       cfg,
		log:       cfg.Logger.With("component", "raft log"),
		deadline:  cfg.WriteDeadline,
		sizeIndex: held,
	}
	s.journal = &journal{backend: raw, path: path, log: s.log, guard: s.guard}
	s.file = &checksumBackend{backend: s.journal, path: path}
	if err := s.journal.open(&s.sizeIndex, cmp.Or(cfg.journalSize, block+JournalBytes)); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	if s.cache, err = raft.NewLogCache(cacheEntries, s.file); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	if err := s.purgeInvalidated(); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	s.registerMetrics(cfg.Metrics)
	return s, nil
}

// Close closes the file. Later calls fail.
func (s *Store) Close() error {
	if err := s.file.Close(); err != nil {
		return fmt.Errorf("close raft log %s: %w", s.path, err)
	}
	return nil
}

// FirstIndex returns the first index in the log, or 0 if the log is empty.
func (s *Store) FirstIndex() (uint64, error) { return s.cache.FirstIndex() }

// LastIndex returns the last index in the log, or 0 if the log is empty.
func (s *Store) LastIndex() (uint64, error) { return s.cache.LastIndex() }

// GetLog reads one entry. If the log conflicts with the newest snapshot, the snapshot takes
// precedence: for the snapshot's last index, GetLog returns an empty entry with the snapshot's
// term, and for lower indexes it returns raft.ErrLogNotFound.
//
// This rule works around hashicorp/raft issue 697. After installing a snapshot, Raft reads the term
// of the snapshot's last index from the old, conflicting log. With that wrong term, a follower
// would reject all further entries.
func (s *Store) GetLog(index uint64, entry *raft.Log) error {
	if at, term := s.cfg.Snapshot(); at != 0 && index <= at {
		agrees, err := s.matchesSnapshot(at, term)
		if err != nil {
			return err
		}
		if !agrees {
			if index < at || at == 1 {
				return raft.ErrLogNotFound
			}
			*entry = raft.Log{Index: at, Term: term, Type: raft.LogNoop}
			return nil
		}
	}
	return readVerified(s.path, index, entry, s.cache.GetLog)
}

// StoreLog is StoreLogs for one entry.
func (s *Store) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries. An error means that nothing was appended.
//
// A failed write may still have reached the disk, so StoreLogs then deletes the entries. If the
// deletion fails too, the process exits.
//
// Leftover entries would be unsafe. Raft could later write entries of a newer term at lower
// indexes. After a restart, the log would end with the leftover entries, so the node would report
// an outdated last term in elections.
func (s *Store) StoreLogs(entries []*raft.Log) error {
	if len(entries) == 0 {
		return nil
	}
	if _, err := s.Prepare(entries); err != nil {
		return err
	}
	return s.StorePrepared(entries)
}

// Prepare is the first of the two steps of StoreLogs; StorePrepared is the second. Prepare checks
// for disk space and appends nothing. The list of entries must not be empty. If the `reserved`
// result is true, the journal has room for the entries, and StorePrepared can fail only on a disk
// error.
func (s *Store) Prepare(entries []*raft.Log) (reserved bool, err error) {
	if err := s.purgeInvalidated(); err != nil {
		return false, err
	}
	if err := s.checkDiskSpace(entries); err != nil {
		return false, err
	}
	return s.journal.fits(recordSize(entries) + len(entries)*sumSize), nil
}

// StorePrepared appends entries that were passed to Prepare. It is the second step of StoreLogs. No
// other append may happen between Prepare and StorePrepared.
func (s *Store) StorePrepared(entries []*raft.Log) error {
	return s.guard("append to", func() error {
		begin := time.Now()
		err := s.cache.StoreLogs(seal(entries))
		s.appendDuration.Observe(time.Since(begin).Seconds())
		if err == nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			for _, e := range entries {
				s.sizeIndex.push(e.Index, sizeOf(e))
			}
			return nil
		}
		if undo := s.undoAppend(entries[0].Index); undo != nil {
			s.fatal(fmt.Errorf("raft log %s: an append failed (%w) and cannot be undone (%w): this node stops; check its disk, then start it again", s.path, err, undo))
		}
		return fmt.Errorf("append to raft log %s; check the disk: %w", s.path, err)
	})
}

// checkDiskSpace rejects command entries while the disk is full. It still accepts Raft's small
// internal entries, which a new leader must append before it can confirm or transfer its
// leadership.
func (s *Store) checkDiskSpace(entries []*raft.Log) error {
	if s.cfg.Room == nil {
		return nil
	}
	commands, size := false, 0
	for _, e := range entries {
		commands = commands || e.Type == raft.LogCommand
		size += len(e.Data)
	}
	if !commands {
		return nil
	}
	return s.cfg.Room(size)
}

// undoAppend deletes the entries at and after index, which a failed append may have left behind.
func (s *Store) undoAppend(index uint64) error {
	if err := s.journal.failure(); err != nil {
		return err
	}
	last, err := s.file.LastIndex()
	if err != nil {
		return err
	}
	if last < index {
		return nil
	}
	return s.cache.DeleteRange(index, last)
}

// DeleteRange deletes the entries in [min, max]. There are two cases.
//
// A range that starts after the newest snapshot and extends to the end of the log holds conflicting
// entries, and is deleted in one transaction.
//
// A prefix of the log is deleted front to back in chunks, so that appends can run in between. The
// entry at the newest snapshot's index is kept (see snapshot.go).
func (s *Store) DeleteRange(min, max uint64) error {
	if min > max {
		return nil
	}
	if err := s.purgeInvalidated(); err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	switch at, _ := s.cfg.Snapshot(); {
	case at != 0 && min <= at:
		if max >= at {
			max = at - 1
		}
	case max >= last:
		return s.deleteTail(min, max)
	}
	return s.deleteChunks(min, max)
}

func (s *Store) deleteChunks(min, max uint64) error {
	for {
		s.mu.Lock()
		from, to, ok := s.sizeIndex.chunk(min, max, deleteChunk)
		s.mu.Unlock()
		if !ok {
			return nil
		}
		err := s.guard("compact", func() error { return s.cache.DeleteRange(from, to) })
		if err != nil {
			return fmt.Errorf("compact raft log %s: %w", s.path, err)
		}
		s.mu.Lock()
		s.sizeIndex.drop(from, to)
		s.mu.Unlock()
	}
}

// deleteTail deletes the entries in [min, max] at the end of the log. After any error, Raft assumes
// that the entries still exist. So if the deletion reports an error but the entries are gone,
// deleteTail returns nil.
func (s *Store) deleteTail(min, max uint64) error {
	return s.guard("cut the tail of", func() error {
		if err := s.cache.DeleteRange(min, max); err != nil {
			last, again := s.file.LastIndex()
			if again != nil || last >= min {
				return fmt.Errorf("cut the tail of raft log %s; check the disk: %w", s.path, errors.Join(err, again))
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sizeIndex.dropFrom(min)
		return nil
	})
}
