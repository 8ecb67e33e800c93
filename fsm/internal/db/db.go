// Package db manages the Pebble database of the state machine: its directory, a reference-counted
// handle, and the cache of decoded objects. It does not interpret keys or values.
//
// The package is internal so that only package fsm can write to the state.
package db

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
)

// DB is a reference-counted Pebble database, so that a read that started before a restore can
// finish on the old database.
type DB struct {
	handle any    // a *pebble.DB, stored as `any` to speed up builds; see func Pebble
	name   string // directory name within Dir
	drop   func() // closes and deletes the database; called after Retire, once no reader is left
	log    *slog.Logger

	inUse  context.Context // canceled by Retire and Drain
	endUse context.CancelFunc

	mu      sync.Mutex
	users   int
	retired bool
	idle    chan struct{} // closed when the last reader finishes; nil if nobody is waiting
}

// Pebble returns the underlying database.
//
// This is a function rather than a method to speed up builds. If a field or method reachable from
// package fsm had a pebble type, every package that imports fsm would instantiate pebble's generic
// types again. That would cost 5 MB and a second of CPU time per package.
func Pebble(d *DB) *pebble.DB { return d.handle.(*pebble.DB) }

// Name returns the name of the database's directory, such as "db-000001".
func (d *DB) Name() string { return d.name }

// NumberedKey returns prefix followed by n as 8 big-endian bytes.
func NumberedKey(prefix string, n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, len(prefix)+8), prefix...), n)
}

// drainTimeout is how long Drain waits for readers.
const drainTimeout = 5 * time.Second

// Acquire registers a reader, which must later call Release. Acquire must not be called after
// Retire or Drain.
func (d *DB) Acquire() {
	d.mu.Lock()
	d.users++
	d.mu.Unlock()
}

// Release unregisters a reader.
func (d *DB) Release() {
	d.mu.Lock()
	d.users--
	last := d.users == 0 && d.retired
	if d.users == 0 && d.idle != nil {
		close(d.idle)
		d.idle = nil
	}
	d.mu.Unlock()
	if last {
		d.drop()
	}
}

// Drain cancels compactions and waits up to 5 seconds for readers to finish. Call it before closing
// the database, because Pebble panics on reads after Close.
func (d *DB) Drain() {
	d.endUse()
	d.mu.Lock()
	if d.users == 0 {
		d.mu.Unlock()
		return
	}
	idle := make(chan struct{})
	d.idle = idle
	d.mu.Unlock()
	timer := time.NewTimer(drainTimeout)
	defer timer.Stop()
	select {
	case <-idle:
	case <-timer.C:
	}
}

// Retire marks the database as replaced. It is closed and deleted when its last reader finishes.
func (d *DB) Retire() {
	d.endUse()
	d.mu.Lock()
	d.retired = true
	last := d.users == 0
	d.mu.Unlock()
	if last {
		d.drop()
	}
}

// KeyRange is the range of keys [From, To).
type KeyRange struct{ From, To []byte }

// Compact reclaims the disk space of deleted keys in the background. Pebble alone might not do so
// until many more writes have happened. The caller must call Acquire first, and Compact calls
// Release when it is done. Errors are logged.
func (d *DB) Compact(ranges []KeyRange) {
	go func() {
		defer d.Release()
		for _, r := range ranges {
			err := Pebble(d).Compact(d.inUse, r.From, r.To, false)
			if d.inUse.Err() != nil {
				return
			}
			if err != nil {
				d.log.Error("state store: can't free the space of deleted audit records", "error", err)
			}
		}
	}()
}

// CompactTombstones finds one sstable in the key range r that contains tombstones, and compacts it
// into the lower levels. It returns false if there is no such sstable. The range must cover exactly
// one of the key prefixes in Dir.Separate.
func (d *DB) CompactTombstones(r KeyRange) (bool, error) {
	levels, err := Pebble(d).SSTables(pebble.WithKeyRangeFilter(r.From, r.To), pebble.WithProperties())
	if err != nil {
		return false, err
	}
	for _, tables := range levels[:len(levels)-1] { // deletions in the last level hide no data
		for _, t := range tables {
			if t.Properties.NumDeletions > 0 {
				// Limit the compaction to the sstables that overlap a single key. A compaction
				// needs free disk space for all its output, so it must stay small.
				key := t.Smallest.UserKey
				return true, Pebble(d).Compact(d.inUse, key, append(slices.Clone(key), 0), false)
			}
		}
	}
	return false, nil
}

// openPebble opens a database without a write-ahead log, because lost writes can be replayed from
// the Raft log. A crash loses only whole batches, and only the newest ones. (A batch never spans
// two memtables, and memtables are flushed in order.) Each batch records its Raft position, which
// tells the replay where to resume.
func openPebble(d *Dir, name string, noCompactions bool) (*pebble.DB, error) {
	dir, log, halt := d.Join(name), d.Log, d.Halt
	opts := &pebble.Options{
		FS:                    d.FS,
		DisableWAL:            true,
		MemTableSize:          8 << 20,
		CacheSize:             32 << 20, // includes the memtables; small because the kernel also caches the files
		L0CompactionThreshold: 12,       // starts a compaction after every six memtable flushes
		L0StopWritesThreshold: 36,
		// Take care when raising this version: older builds cannot open a database in a newer
		// format.
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		LoggerAndTracer:             pebbleLogger{log: log, halt: halt},
		DisableAutomaticCompactions: noCompactions,
	}
	if d.Room != nil {
		opts.FS = limitedFS{d.FS, d.Room}
	}
	opts.TargetFileSizes[0] = 8 << 20
	opts.Experimental.SpanPolicyFunc = func(key []byte) (pebble.SpanPolicy, []byte, error) {
		return pebble.SpanPolicy{}, tableEnd(d.Separate, key), nil
	}
	// Disable compression. The large values are ciphertext or hashes, which do not compress.
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	for i := range opts.Levels {
		// Every request ID is looked up to detect retries, and most are not found. A Bloom filter
		// usually avoids the disk read for those lookups.
		opts.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	var flush atomic.Pointer[error] // error of the last flush
	opts.EventListener = &pebble.EventListener{
		// A failed flush must halt the node instead of being retried. After a failed fsync the
		// kernel may mark unwritten pages as clean, so a retry could succeed without writing the
		// data. Halting loses nothing, because Raft replays the entries after a restart.
		//
		// Pebble calls FlushEnd before BackgroundError. FlushEnd saves the error, so that
		// BackgroundError can tell a failed flush from other errors.
		FlushEnd: func(info pebble.FlushInfo) { flush.Store(&info.Err) },
		BackgroundError: func(err error) {
			if ended := flush.Load(); ended != nil && *ended != nil && errors.Is(err, *ended) {
				halt(fmt.Errorf("state store: a flush failed: %w", err))
				return
			}
			log.Error("state store: background work failed; it is tried again", "error", err)
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			halt(fmt.Errorf("state store: %s is corrupt: %w", info.Path, info.Details))
		},
	}
	db, err := pebble.Open(dir, opts)
	if err != nil {
		return nil, fmt.Errorf("open state in %s: %w", dir, err)
	}
	return db, nil
}

// tableEnd returns the key at which Pebble must end an sstable that starts at the given key, or nil
// for no limit. The limits give each of the `prefixes` its own sstables. Without them, each new
// sstable would overlap all older ones, and compactions would rewrite the audit log repeatedly.
// CompactTombstones also relies on this separation.
func tableEnd(prefixes []string, key []byte) []byte {
	for _, prefix := range prefixes {
		for _, end := range []string{prefix, prefix + "\xff"} {
			if string(key) < end {
				return []byte(end)
			}
		}
	}
	return nil
}
