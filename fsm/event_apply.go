package fsm

import (
	"encoding/binary"
	"strings"
)

// emit adds an event, if the record is accepted.
func (t *tx) emit(e Event) {
	e.Vault, e.Path = strings.Clone(e.Vault), strings.Clone(e.Path) // they may be part of a whole log record
	t.stagedEvents = append(t.stagedEvents, e)
}

// writeEvents writes the events of the entry into the batch. If there are too many then, it deletes
// the oldest.
func (t *tx) writeEvents() {
	if len(t.events) == 0 {
		return
	}
	mark := eventMark{}
	if have := find[eventMark](t, keyEvents); have != nil {
		mark = *have
	}
	for i := range t.events {
		e := &t.events[i]
		e.Index, e.Ordinal, e.Time = t.index, uint32(i), t.time
	}
	mark.Count += uint64(len(t.events))
	fresh := t.events
	if mark.Count > MaxEvents {
		t.dropEvents(&mark, mark.Count-MaxEvents)
		if mark.Count > MaxEvents { // one entry alone has more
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
		place := key[len(prefixEvent):]
		mark.Count--
		mark.FloorIndex, mark.FloorOrdinal = binary.BigEndian.Uint64(place), binary.BigEndian.Uint32(place[8:])
		t.must(batchOf(t).Delete(key, nil))
	}
}
