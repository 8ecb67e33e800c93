package fsm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// database is one Pebble directory. It counts its readers, so that a read that began before a
// restore can end on the old database.
type database struct {
	handle any    // a *pebble.DB; see pebbleOf
	name   string // of its directory in the store's
	drop   func() // called when a retired database has no reader left

	inUse  context.Context // ends when the database is retired or about to be closed
	endUse context.CancelFunc

	mu      sync.Mutex
	users   int
	retired bool
	idle    chan struct{} // closed when the last reader ends; nil: nobody waits for that
}

// pebbleOf and batchOf hide the types of two fields from other packages. Otherwise the compiler
// would generate the code of Pebble's generic types again in every package that uses a Store or a
// command: 5 MB and a second of CPU time for each. For the same reason, no method of these types
// has a type of Pebble in its signature.
func pebbleOf(d *database) *pebble.DB { return d.handle.(*pebble.DB) }

func batchOf(t *tx) *pebble.Batch { return t.batch.(*pebble.Batch) }

// drainFor is how long Close waits for readers.
const drainFor = 5 * time.Second

func (d *database) release() {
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

// drain waits until all readers have ended, because Pebble panics if a reader goes on after Close.
// It gives up after drainFor.
func (d *database) drain() {
	d.endUse()
	d.mu.Lock()
	if d.users == 0 {
		d.mu.Unlock()
		return
	}
	idle := make(chan struct{})
	d.idle = idle
	d.mu.Unlock()
	timer := time.NewTimer(drainFor)
	defer timer.Stop()
	select {
	case <-idle:
	case <-timer.C:
	}
}

// retire says that nobody begins to read any more.
func (d *database) retire() {
	d.endUse()
	d.mu.Lock()
	d.retired = true
	last := d.users == 0
	d.mu.Unlock()
	if last {
		d.drop()
	}
}

// keyRange is the keys [from, to).
type keyRange struct{ from, to []byte }

// compact gives the space of deleted keys back, in the background. By itself Pebble may wait for
// many more writes.
func (s *Store) compact(ranges []keyRange) {
	db := s.acquire()
	if db == nil {
		return
	}
	go func() {
		defer db.release()
		for _, r := range ranges {
			err := pebbleOf(db).Compact(db.inUse, r.from, r.to, false)
			if db.inUse.Err() != nil {
				return
			}
			if err != nil {
				s.log.Error("state store: can't free the space of deleted audit records", "error", err)
			}
		}
	}()
}

// openPebble opens a database without a write-ahead log, because the Raft log is one. A crash
// leaves the batches up to some entry, each of them whole: a batch never spans two memtables, and
// memtables are flushed in order. The position in each batch says which entry was the last. With
// still there are no compactions.
func openPebble(fs vfs.FS, dir string, log *slog.Logger, halt func(error), still bool) (*pebble.DB, error) {
	opts := &pebble.Options{
		FS:                    fs,
		DisableWAL:            true,
		MemTableSize:          8 << 20,
		CacheSize:             32 << 20, // with the memtables; the kernel caches the files too
		L0CompactionThreshold: 12,       // six flushes are merged at once
		L0StopWritesThreshold: 36,
		// a build with an older format can't open a newer one, so raise it only on purpose
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		LoggerAndTracer:             pebbleLogger{log: log, halt: halt},
		DisableAutomaticCompactions: still,
	}
	opts.TargetFileSizes[0] = 8 << 20
	opts.Experimental.SpanPolicyFunc = tableEnd
	// Large values are ciphertext or hashes. Compressing them costs time and saves nothing.
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	for i := range opts.Levels {
		// 10 bits for each key: most request ids are new, and then nothing is read
		opts.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	var flush atomic.Pointer[error] // error of the last flush
	opts.EventListener = &pebble.EventListener{
		// A failed flush must stop the node. After a failed sync the kernel may call pages clean
		// that it never wrote, so another try could succeed without the data. After a restart the
		// log brings the entries again. Pebble reports the end of every flush, and then each error.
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

// tableEnd says where a table that begins with key ends at the latest. It gives the ranges that
// only grow at their end tables of their own. Otherwise each new table would overlap all older
// ones, and compactions would write the audit tree again and again.
func tableEnd(key []byte) (_ pebble.SpanPolicy, end []byte, _ error) {
	// sorted
	for _, prefix := range []string{prefixHash, prefixLeaf, prefixIndex, prefixPack, prefixPrivate, prefixRequest} {
		for _, end := range []string{prefix, prefix + "\xff"} {
			if string(key) < end {
				return pebble.SpanPolicy{}, []byte(end), nil
			}
		}
	}
	return pebble.SpanPolicy{}, nil, nil
}
