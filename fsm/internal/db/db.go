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
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
)

// DB is a reference-counted Pebble database, so that a read that started before a restore can
// finish on the old database.
type DB struct {
	handle any    // a *pebble.DB; see Pebble
	name   string // directory name within Dir
	drop   func() // called when a retired database has no reader left
	log    *slog.Logger

	inUse  context.Context // canceled when the database is retired or about to be closed
	endUse context.CancelFunc

	mu      sync.Mutex
	users   int
	retired bool
	idle    chan struct{} // closed when the last reader finishes; nil if nobody is waiting
}

// Pebble returns the underlying database. It is a function, and DB.handle has type any, to keep
// Pebble out of the fields and method signatures that importers of fsm can reach. Otherwise the
// compiler would instantiate Pebble's generic types again in each importing package, at a cost of 5
// MB and a second of CPU time per package.
func Pebble(d *DB) *pebble.DB { return d.handle.(*pebble.DB) }

// Name returns the name of the database's directory, such as "db-000001".
func (d *DB) Name() string { return d.name }

// NumberedKey returns prefix followed by n as 8 big-endian bytes.
func NumberedKey(prefix string, n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, len(prefix)+8), prefix...), n)
}

// drainTimeout is how long Drain waits for readers.
const drainTimeout = 5 * time.Second

// Acquire registers a reader, which must call Release. It must not be called after Retire or Drain.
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

// Compact reclaims the space of deleted keys in the background, which Pebble might otherwise defer
// until many more writes. It takes over one reference that the caller has acquired. Errors are
// logged.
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

// openPebble opens a database without a write-ahead log, because the Raft log serves as one. A
// crash leaves a prefix of whole batches: a batch never spans two memtables, and memtables are
// flushed in order. Each batch contains the position of its entry.
func openPebble(d *Dir, name string, noCompactions bool) (*pebble.DB, error) {
	dir, log, halt := d.Join(name), d.Log, d.Halt
	opts := &pebble.Options{
		FS:                    d.FS,
		DisableWAL:            true,
		MemTableSize:          8 << 20,
		CacheSize:             32 << 20, // includes the memtables; small because the kernel also caches the files
		L0CompactionThreshold: 12,       // one compaction merges six flushes
		L0StopWritesThreshold: 36,
		// Raise this only deliberately: older builds cannot open a newer format.
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		LoggerAndTracer:             pebbleLogger{log: log, halt: halt},
		DisableAutomaticCompactions: noCompactions,
	}
	opts.TargetFileSizes[0] = 8 << 20
	opts.Experimental.SpanPolicyFunc = func(key []byte) (pebble.SpanPolicy, []byte, error) {
		return pebble.SpanPolicy{}, tableEnd(d.AppendOnly, key), nil
	}
	// Large values are ciphertext or hashes. Compressing them costs time and saves nothing.
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	for i := range opts.Levels {
		// Most request IDs are new, so a Bloom filter usually avoids the disk read.
		opts.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	var flush atomic.Pointer[error] // error of the last flush
	opts.EventListener = &pebble.EventListener{
		// A failed flush must halt the node. After a failed fsync the kernel may mark unwritten
		// pages as clean, so a retry could succeed without the data. After a restart, Raft replays
		// the entries. Pebble calls FlushEnd first, and then BackgroundError.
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

// tableEnd returns the key at which an sstable that starts with the given key must end, or nil.
// This gives each append-only range its own sstables. Otherwise each new sstable would overlap all
// older ones, and compactions would rewrite the audit log over and over.
func tableEnd(appendOnly []string, key []byte) []byte {
	for _, prefix := range appendOnly {
		for _, end := range []string{prefix, prefix + "\xff"} {
			if string(key) < end {
				return []byte(end)
			}
		}
	}
	return nil
}
