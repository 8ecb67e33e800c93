package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Events tell watchers what changed: names and versions, never values. They are replicated, so
// every node has the same events in log order, and a watcher can resume on any node.
//
// On disk:
//
//	event/ be64(index) be32(ordinal)   Event
//	events                             eventMark: the number of events, and the newest deleted event
//	epoch                              the event history number; a restore changes it identically on all nodes
//
// Only the newest MaxEvents events are retained. A watcher must resynchronize if its cursor points
// to an older event, or was obtained before a restore from a backup.

// EventKind is the type of an event. The numbers are part of the log format.
type EventKind uint8

// Kinds of events.
const (
	EventPut             EventKind = 1 // a new secret version became current
	EventPromoted        EventKind = 2 // a pending version became current
	EventRetired         EventKind = 3 // an old secret version is no longer accepted by the external system
	EventDeleted         EventKind = 4
	EventUndeleted       EventKind = 5
	EventDestroyed       EventKind = 6
	EventRotation        EventKind = 7 // the state of a secret rotation changed
	EventLeaseRevoked    EventKind = 8 // Event.Path is the name of the lease's role
	EventPipelineChanged EventKind = 9 // Event.Path is the name of the pipeline
)

// Event describes one change for watchers.
type Event struct {
	Index   uint64 // Raft index of the entry that caused the event; set by Apply
	Ordinal uint32 // position among the events of that Raft entry; set by Apply
	Kind    EventKind
	Vault   string
	Path    string
	Version uint32 // secret version; 0 if the event concerns no version
	Time    int64  // cluster time in Unix milliseconds; set by Apply
}

// Cursor is a position in the event stream, just after the event with this Index and Ordinal.
// History identifies the stream, and changes when the cluster is restored from a backup.
type Cursor struct {
	History uint64
	Index   uint64
	Ordinal uint32
}

// Before reports whether a precedes b. Both cursors must have the same History.
func (a Cursor) Before(b Cursor) bool {
	return a.Index < b.Index || a.Index == b.Index && a.Ordinal < b.Ordinal
}

// At returns the cursor just after e.
func (e Event) At(history uint64) Cursor { return Cursor{history, e.Index, e.Ordinal} }

// eventMark describes the range of retained events.
type eventMark struct {
	Count        uint64
	FloorIndex   uint64 // Raft index of the newest event that was deleted
	FloorOrdinal uint32
	LastIndex    uint64 // Raft index of the newest event; lets up-to-date watchers skip a database read
}

const (
	prefixEvent = "event/"
	keyEvents   = "events"
)

func objEvent(index uint64, ordinal uint32) string {
	return prefixEvent + string(be64(index)) + string(be32(ordinal))
}

// EventsEnd returns the cursor after all events that this node has applied.
func (s *Store) EventsEnd() Cursor {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.eventsEnd()
}

func (s *Store) eventsEnd() Cursor { return Cursor{s.history, s.position.Index, math.MaxUint32} }

// Events returns up to `limit` events after the given cursor, and the cursor for the next call. The
// `ok` result is false if the cursor is older than the last MaxEvents events, or dates from before
// a restore. If this node has not reached the cursor yet, Events returns no events and the same
// cursor.
func (s *Store) Events(from Cursor, limit int) (events []Event, next Cursor, ok bool) {
	s.mu.RLock()
	end := s.eventsEnd()
	mark := valueOf[eventMark](s, keyEvents)
	if s.closed || from.History != end.History ||
		from.Before(Cursor{Index: mark.FloorIndex, Ordinal: mark.FloorOrdinal}) {
		s.mu.RUnlock()
		return nil, end, false
	}
	if !from.Before(end) || limit <= 0 {
		s.mu.RUnlock()
		return nil, from, true
	}
	if from.Index > mark.LastIndex {
		s.mu.RUnlock()
		return nil, end, true
	}
	d := s.db
	d.Acquire()
	defer d.Release()
	// Create the iterator under the lock, so that it sees exactly the events up to the end cursor.
	it, err := db.Pebble(d).NewIter(&pebble.IterOptions{
		LowerBound: []byte(objEvent(from.Index, from.Ordinal) + "\x00"), UpperBound: prefixEnd(prefixEvent),
	})
	s.mu.RUnlock()
	if err != nil {
		s.fatal(fmt.Errorf("read events: %w", err))
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		o, err := decodeObject(string(it.Key()), it.Value())
		if err != nil {
			s.fatal(fmt.Errorf("read events: %w", err))
		}
		events = append(events, *o.(*Event))
		if len(events) == limit {
			return events, events[limit-1].At(end.History), true
		}
	}
	if err := it.Error(); err != nil {
		s.fatal(fmt.Errorf("read events: %w", err))
	}
	return events, end, true
}

// emit stages an event. The event is stored only if the command being applied succeeds.
func (t *tx) emit(e Event) {
	// Copy the strings, because they point into the Raft log record and would keep the whole record
	// from being garbage collected.
	e.Vault, e.Path = strings.Clone(e.Vault), strings.Clone(e.Path)
	t.stagedEvents = append(t.stagedEvents, e)
}

// writeEvents adds the events of the current Raft entry to the write batch. It deletes the oldest
// events so that at most MaxEvents remain.
func (t *tx) writeEvents() {
	if len(t.events) == 0 {
		return
	}
	mark := valueOf[eventMark](t, keyEvents)
	for i := range t.events {
		e := &t.events[i]
		e.Index, e.Ordinal, e.Time = t.index, uint32(i), t.time
	}
	mark.Count += uint64(len(t.events))
	fresh := t.events
	if mark.Count > MaxEvents {
		t.dropEvents(&mark, mark.Count-MaxEvents)
		if mark.Count > MaxEvents { // the current Raft entry alone emitted more than MaxEvents events
			over := mark.Count - MaxEvents
			last := fresh[over-1]
			fresh = fresh[over:]
			mark.Count, mark.FloorIndex, mark.FloorOrdinal = MaxEvents, last.Index, last.Ordinal
		}
	}
	mark.LastIndex = t.index
	for i := range fresh {
		e := &fresh[i]
		t.must(batchOf(t).Set([]byte(objEvent(e.Index, e.Ordinal)), encodeObject(e), nil))
	}
	t.put(keyEvents, &mark)
	t.accept()
}

// dropEvents deletes up to n of the oldest committed events.
func (t *tx) dropEvents(mark *eventMark, n uint64) {
	for key := range t.s.keys(prefixEvent, objEvent(mark.FloorIndex, mark.FloorOrdinal)+"\x00") {
		if n == 0 {
			break
		}
		n--
		suffix := key[len(prefixEvent):]
		mark.Count--
		mark.FloorIndex, mark.FloorOrdinal = binary.BigEndian.Uint64(suffix), binary.BigEndian.Uint32(suffix[8:])
		t.must(batchOf(t).Delete(key, nil))
	}
}

// checkEvents verifies the stored event count, and that each event is stored under the correct key.
func (v *verifier) checkEvents() {
	mark := valueOf[eventMark](v, keyEvents)
	count := uint64(0)
	for name, o := range v.objects {
		e, ok := o.(*Event)
		if !ok {
			continue
		}
		count++
		if name != objEvent(e.Index, e.Ordinal) || e.Index > v.s.Position().Index || e.Time > v.now || e.Kind == 0 ||
			!(Cursor{Index: mark.FloorIndex, Ordinal: mark.FloorOrdinal}).Before(e.At(0)) {
			v.reportf("event %+v is out of place", *e)
		}
	}
	if count != mark.Count || count > MaxEvents {
		v.reportf("%d events exist, and %d are counted", count, mark.Count)
	}
}
