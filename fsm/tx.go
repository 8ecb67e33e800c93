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

// tx applies one entry. It sees the state in three layers: the committed state below, then what
// earlier records of this entry have changed, and on top what the present record would change. Only
// an accepted record gets into the middle layer.
type tx struct {
	s           *Store
	index, term uint64
	proposed    int64 // time of the entry, as the leader proposed it
	time        int64 // cluster time
	timeTooFar  bool  // proposed is too far ahead
	notable     bool  // see Store.Notable

	record                // the one that is being decided
	first        bool     // it is the first of its entry
	firstAttempt *request // set if it is a retry that is decided afresh
	checked      []Read   // of the record before; they still hold

	overlay map[string]object // changes of earlier records; nil: deleted
	order   []string          // names in overlay, because the order of a map must not reach the disk
	staged  []staged          // changes of the present record

	events, stagedEvents []Event // of earlier records, and of the present one

	batch any // a *pebble.Batch; see batchOf
	audit auditlog.Tx
	due   sweeps        // the earliest that this entry has added
	freed []db.KeyRange // to compact after this entry
}

type staged struct {
	name   string
	object object
}

// batchOf is a function, and tx.batch has type any, for the reason given at db.Pebble.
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

// accept makes the changes of the present record visible to the records behind it.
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

// discard drops the changes of the present record.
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

// commit writes the whole entry in one batch. Then readers see it.
func (t *tx) commit() {
	s := t.s
	// Pebble finds the place of a key fastest if it follows the key before it.
	t.must(t.audit.WriteHashes())
	slices.Sort(t.order)
	sizes := make([]int, len(t.order)) // of the encoded objects, for the cache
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

// changesMembers says whether the entry changed how nodes recognise each other. Such changes go to
// the disk before anybody hears of them. A node that starts needs its peers' keys to reach them,
// and learns only from them how much of the log is committed. If all nodes lost power with the keys
// in memory alone, they could not elect a leader.
func (t *tx) changesMembers() bool {
	return slices.ContainsFunc(t.order, func(name string) bool {
		return name == ObjCluster || strings.HasPrefix(name, ObjMember(""))
	})
}
