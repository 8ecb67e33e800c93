package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
)

// tx applies one entry. It reads through three layers: the changes staged by the current record,
// the changes of earlier accepted records in this entry, and the committed state.
type tx struct {
	s           *Store
	index, term uint64
	proposed    int64 // time of the entry, as the leader proposed it
	time        int64 // cluster time
	timeTooFar  bool  // the proposed time is too far ahead of cluster time
	notable     bool  // the entry must wake the callers of Store.Notable

	record                // the record being applied
	first        bool     // the record is the first in its entry
	firstAttempt *request // set if the record is a retry of a NoReplay command
	checked      []Read   // the previous record's read set, known to be still valid

	overlay map[string]object // changes of earlier records; nil: deleted
	order   []string          // keys of overlay, to avoid nondeterministic map iteration
	staged  []staged          // changes of the current record

	events, stagedEvents []Event // events of earlier records, and of the current record

	batch any // a *pebble.Batch; see batchOf
	audit auditlog.Tx
	due   sweeps        // earliest expiry times that this entry has added
	freed []db.KeyRange // key ranges to compact after this entry
}

type staged struct {
	name   string
	object object
}

// batchOf returns the entry's Pebble batch. It is a function, and tx.batch has type any, to keep
// Pebble's types out of this package's API; see db.Pebble.
func batchOf(t *tx) *pebble.Batch { return t.batch.(*pebble.Batch) }

func newTx(s *Store, index, term uint64) *tx {
	batch := db.Pebble(s.db).NewBatch()
	return &tx{
		s: s, index: index, term: term, time: s.time, batch: batch, audit: auditlog.Begin(&s.auditWriter, batch),
		due: sweeps{expiry: math.MaxInt64, requests: math.MaxInt64, lease: "\xff"},
	}
}

func (t *tx) lookup(name string) object {
	for i := len(t.staged) - 1; i >= 0; i-- {
		if t.staged[i].name == name {
			return t.staged[i].object
		}
	}
	if o, ok := t.overlay[name]; ok {
		return o
	}
	return t.s.lookup(name)
}

// put stages an object, which must not be changed afterwards.
func (t *tx) put(name string, o object) { t.staged = append(t.staged, staged{name, o}) }

func (t *tx) del(name string) { t.staged = append(t.staged, staged{name: name}) }

// accept makes the current record's changes visible to later records.
func (t *tx) accept() {
	for _, w := range t.staged {
		if t.overlay == nil {
			t.overlay = make(map[string]object)
		}
		if _, again := t.overlay[w.name]; !again {
			t.order = append(t.order, w.name)
		}
		t.overlay[w.name] = w.object
	}
	t.events = append(t.events, t.stagedEvents...)
	t.discard()
}

// discard drops the changes of the current record.
func (t *tx) discard() {
	clear(t.staged)
	t.staged = t.staged[:0]
	t.stagedEvents = t.stagedEvents[:0]
}

func (t *tx) setUint64(key string, n uint64) {
	op := batchOf(t).SetDeferred(len(key), 8)
	copy(op.Key, key)
	binary.BigEndian.PutUint64(op.Value, n)
	t.must(op.Finish())
}

func (t *tx) must(err error) {
	if err != nil {
		t.s.fatal(fmt.Errorf("write raft entry %d to the state: %w", t.index, err))
	}
}

// commit writes the whole entry in one batch, and publishes it to readers.
func (t *tx) commit() {
	s := t.s
	// Pebble inserts keys fastest in sorted order.
	t.must(t.audit.WriteHashes())
	slices.Sort(t.order)
	sizes := make([]int, len(t.order)) // sizes of the encoded objects, for the cache
	for i, name := range t.order {
		o := t.overlay[name]
		if o == nil {
			t.must(batchOf(t).Delete([]byte(name), nil))
			continue
		}
		data := encodeObject(o)
		sizes[i] = len(data)
		t.must(batchOf(t).Set([]byte(name), data, nil))
	}
	if t.cluster() == nil {
		t.time = 0 // before Genesis there is no cluster time
	}
	if t.time != s.time {
		t.notable = t.notable || t.time/1000 != s.time/1000
		t.setUint64(keyTime, uint64(t.time))
	}
	if t.audit.Size() != s.auditSize {
		t.setUint64(keySize, t.audit.Size())
	}
	position := Position{Index: t.index, Term: t.term, RestoreID: s.position.RestoreID}
	t.must(batchOf(t).Set([]byte(localPosition), position.encode(), nil))

	s.mu.Lock()
	t.must(db.Pebble(s.db).Apply(batchOf(t), pebble.NoSync))
	for i, name := range t.order {
		s.cacheWritten(name, t.overlay[name], sizes[i])
	}
	s.position, s.time, s.auditSize = position, t.time, t.audit.Size()
	s.mu.Unlock()

	t.audit.Commit()
	s.sweeps.lower(t.due)
	t.must(batchOf(t).Close())
	if t.changesMembers() {
		t.must(db.Pebble(s.db).Flush())
	}
	if len(t.freed) > 0 {
		if d := s.acquire(); d != nil {
			d.Compact(t.freed)
		}
	}
	s.waiters.signal(t.order...)
	s.changed.fire()
	if t.notable {
		s.notable.fire()
	}
	if t.notable || len(t.events) > 0 {
		s.emitted.fire()
	}
}

// changesMembers reports whether the entry changed the data by which nodes authenticate each other.
// Such changes are flushed before waiters are notified. A starting node needs its peers' keys to
// reach them, and only they can tell it how much of the log is committed. If all nodes lost power
// with those keys only in memory, they could never elect a leader.
func (t *tx) changesMembers() bool {
	return slices.ContainsFunc(t.order, func(name string) bool {
		return name == ObjCluster || strings.HasPrefix(name, ObjMember(""))
	})
}
