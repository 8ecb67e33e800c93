package fsm

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
)

// tx is the transaction that applies one Raft entry, which contains several commands (also called
// records). A read looks first at the current command's staged changes, then at the changes of
// earlier successful commands in the entry, and last at the committed state.
type tx struct {
	s           *Store
	index, term uint64
	proposed    int64 // timestamp that the leader put in the entry
	time        int64 // cluster time
	timeTooFar  bool  // the proposed time is too far ahead of cluster time
	notable     bool  // the entry must wake the background tasks that wait on Store.Notable

	record                // the command being applied
	first        bool     // the command is the first in its Raft entry
	firstAttempt *request // result of the first attempt, if this is a retry of a Kind.NoReplay command
	checked      []Read   // the previous command's Command.Reads, already verified to be up to date

	overlay map[string]object // changes of earlier commands in the entry; a nil object is a deletion
	order   []string          // keys of the overlay map, for deterministic iteration
	staged  []staged          // changes of the current command
	absent  []string          // objects known not to have existed before the current command

	usageStaged bool // see stageUsage

	events, stagedEvents []Event // events of earlier commands, and of the current command

	activity map[string]*ActivityCounts // the entry's counts by vault

	batch any // a *pebble.Batch; see batchOf
	audit auditlog.Tx
	freed []db.KeyRange // key ranges to compact after this entry
}

type staged struct {
	name   string
	object object
}

// batchOf returns the entry's Pebble batch. It is a function rather than a method, because Pebble's
// types in fields or method signatures would slow down builds (see db.Pebble).
func batchOf(t *tx) *pebble.Batch { return t.batch.(*pebble.Batch) }

func newTx(s *Store, index, term uint64) *tx {
	batch := db.Pebble(s.db).NewBatch()
	return &tx{
		s: s, index: index, term: term, time: s.time, batch: batch, audit: auditlog.Begin(&s.auditWriter, batch),
	}
}

func (t *tx) lookup(name string) object { return t.load(name, true) }

// load is like lookup, but adds the object to the cache only if `keep` is true.
func (t *tx) load(name string, keep bool) object {
	for i := len(t.staged) - 1; i >= 0; i-- {
		if t.staged[i].name == name {
			return t.staged[i].object
		}
	}
	if o, ok := t.overlay[name]; ok || slices.Contains(t.absent, name) {
		return o
	}
	return t.s.load(name, keep)
}

// once is a finder for objects that will not be needed again soon. It adds nothing to the cache.
type once struct{ t *tx }

func (o once) lookup(name string) object { return o.t.load(name, false) }

// accepted looks up an object as it was before the current command. It is like lookup, but ignores
// the command's staged changes.
func (t *tx) accepted(name string) object {
	if o, ok := t.overlay[name]; ok || slices.Contains(t.absent, name) {
		return o
	}
	return t.s.lookup(name)
}

// put stages a write of an object. The caller must not modify the object afterward.
func (t *tx) put(name string, o object) { t.staged = append(t.staged, staged{name, o}) }

func (t *tx) del(name string) { t.staged = append(t.staged, staged{name: name}) }

// accept makes the current command's changes visible to later commands in the same Raft entry.
func (t *tx) accept() {
	t.stageUsage()
	for _, w := range t.staged {
		t.updateIndexes(w)
		t.acceptWrite(w)
	}
	t.events = append(t.events, t.stagedEvents...)
	t.discard()
}

func (t *tx) acceptWrite(w staged) {
	if t.overlay == nil {
		t.overlay = make(map[string]object)
	}
	if _, again := t.overlay[w.name]; !again {
		t.order = append(t.order, w.name)
	}
	t.overlay[w.name] = w.object
}

// discard drops the staged changes of the current command.
func (t *tx) discard() {
	clear(t.staged)
	t.staged, t.absent, t.usageStaged = t.staged[:0], t.absent[:0], false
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

// commit writes all changes of the Raft entry in one batch, and makes them visible to readers.
func (t *tx) commit() {
	s := t.s
	// Write the keys in sorted order, which Pebble inserts fastest.
	t.must(t.audit.WriteHashes())
	slices.Sort(t.order)
	sizes := make([]int, len(t.order)) // sizes of the encoded objects, for the cache
	for i, name := range t.order {
		o := t.overlay[name]
		if o == nil {
			t.must(batchOf(t).Delete([]byte(name), nil))
			if strings.HasPrefix(name, prefixData) {
				s.deletedValues.Add(1)
			}
			continue
		}
		s.sweeps.lower(name)
		data := encodeObject(o)
		sizes[i] = len(data)
		t.must(batchOf(t).Set([]byte(name), data, nil))
	}
	if t.cluster() == nil {
		t.time = 0 // cluster time starts only with the Genesis command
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

// changesMembers reports whether the Raft entry changed a Member or the Cluster object. Such
// changes must be flushed to disk before waiting goroutines are notified, because nodes need these
// objects to authenticate each other.
//
// Unlike other changes, they cannot be recovered by replaying the Raft log after a restart. A node
// needs its peers' public keys before the replay can start. If all nodes lost power before flushing
// the keys, they could never elect a leader.
func (t *tx) changesMembers() bool {
	return slices.ContainsFunc(t.order, func(name string) bool {
		return name == ObjCluster || strings.HasPrefix(name, ObjMember(""))
	})
}
