package watch

import (
	"io"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
	"github.com/hizo/hizo/fsm/snapshot"
)

// history is a store with one vault, to which the test applies entries as Raft would.
type history struct {
	*fsmtest.Builder
	t     *testing.T
	fs    vfs.FS
	store *fsm.Store
	snaps *snapshot.Store
	next  uint32
}

func newHistory(t *testing.T) *history {
	t.Helper()
	h := &history{Builder: &fsmtest.Builder{}, t: t, fs: vfs.NewMem(), next: 1}
	var err error
	if h.store, err = fsm.Open(fsm.Options{
		Dir: "state", FS: h.fs, Halt: func(err error) { t.Error(err) },
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = h.store.Close() })
	if h.snaps, err = h.store.OpenSnapshots(snapshot.Options{Dir: "snapshots", FS: h.fs}); err != nil {
		t.Fatal(err)
	}
	return h
}

func (h *history) begin() *history {
	h.apply(h.Entry(h.Genesis(), h.Enroll("alice", "t"), h.Vault("ml")))
	return h
}

func (h *history) apply(entry *raft.Log) {
	h.t.Helper()
	for i, r := range h.store.Apply(entry).([]fsm.Result) {
		if r.Code != fsm.CodeOK {
			h.t.Fatalf("record %d: %+v", i, r)
		}
	}
}

// put creates n events, a few per log entry.
func (h *history) put(n int) (made []uint32) {
	h.t.Helper()
	for n > 0 {
		var commands []fsm.Command
		for ; n > 0 && len(commands) < 3; n-- {
			commands = append(commands, h.Put("ml", "db", h.next))
			made = append(made, h.next)
			h.next++
		}
		h.apply(h.Entry(commands...))
	}
	return made
}

// restore installs the newest snapshot of another history, with the given index and term.
func (h *history) restore(from *history, index, term uint64) {
	h.t.Helper()
	point, err := from.store.Snapshot()
	if err != nil {
		h.t.Fatal(err)
	}
	at := from.store.Position()
	k, err := from.snaps.Create(1, at.Index, at.Term, raft.Configuration{}, 1, nil)
	if err != nil {
		h.t.Fatal(err)
	}
	if err := point.Persist(k); err != nil {
		h.t.Fatal(err)
	}
	_, stream, err := from.snaps.Open(k.ID())
	if err != nil {
		h.t.Fatal(err)
	}
	into, err := h.snaps.Create(1, index, term, raft.Configuration{}, 1, nil)
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := io.Copy(into, stream); err != nil {
		h.t.Fatal(err)
	}
	_ = stream.Close()
	if err := into.Close(); err != nil {
		h.t.Fatal(err)
	}
	_, stream, err = h.snaps.Open(into.ID())
	if err != nil {
		h.t.Fatal(err)
	}
	if err := h.store.Restore(stream); err != nil {
		h.t.Fatal(err)
	}
	_ = stream.Close()
	*h.Builder = *from.Builder
	h.Index, h.Term, h.next = index, term, from.next
}

// reader follows a hub from a cursor, as a watch does.
type reader struct {
	h    *hub
	at   fsm.Cursor
	seen []uint32
	over int // number of resyncs
}

func (r *reader) drain() {
	for {
		events, next, ok := r.h.read(r.at)
		r.at = next
		if !ok {
			r.over++
			continue
		}
		for _, e := range events {
			r.seen = append(r.seen, e.Version)
		}
		if len(events) == 0 {
			return
		}
	}
}

func (r *reader) want(t *testing.T, over int, seen ...uint32) {
	t.Helper()
	r.drain()
	if !slices.Equal(r.seen, seen) || r.over != over {
		t.Errorf("saw %d events (%v…), want %d (%v…); started over %d times, want %d",
			len(r.seen), r.seen[:min(len(r.seen), 5)], len(seen), seen[:min(len(seen), 5)], r.over, over)
	}
}

func step(h *hub) {
	for h.step() {
	}
}

// Readers that keep up are served from memory, and slower readers from the store. Both see the same
// events, even across the boundary of the ring buffer.
func TestHubTellsTheSameFromMemoryAndStore_Slow(t *testing.T) {
	n := newHistory(t).begin()
	h := newHub(n.store)
	near, far := &reader{h: h, at: h.to}, &reader{h: h, at: h.to}
	var want []uint32
	for range 3 {
		want = append(want, n.put(hubRing/2)...)
		step(h)
		near.drain()
	}
	if h.from == near.at || len(h.ring) > hubRing+hubRing/4 {
		t.Fatalf("the ring holds %d events from %+v on", len(h.ring), h.from)
	}
	near.want(t, 0, want...)
	far.want(t, 0, want...)
	// Start from several positions, including the boundary between memory and store.
	for _, back := range []int{1, 2, 5, len(h.ring) - 1, len(h.ring), len(h.ring) + 1} {
		list, _, ok := n.store.Events(fsm.Cursor{}, len(want)-back)
		if !ok {
			t.Fatal("start over")
		}
		r := &reader{h: h, at: list[len(list)-1].At(0)}
		r.want(t, 0, want[len(want)-back:]...)
	}
}

// After a follower installs a Raft snapshot, cursors stay valid and readers get the missed events.
// After a backup is restored, every reader resyncs once.
func TestHubAfterRestores(t *testing.T) {
	leader, follower := newHistory(t).begin(), newHistory(t)
	first := leader.put(10)
	at := leader.store.Position()
	follower.restore(leader, at.Index, at.Term)
	h := newHub(follower.store)
	r := &reader{h: h, at: fsm.Cursor{}}
	r.want(t, 0, first...)

	// The follower is offline while the log is compacted, so it gets the missed events in a
	// snapshot.
	missed := leader.put(300)
	at = leader.store.Position()
	follower.restore(leader, at.Index, at.Term)
	step(h)
	r.want(t, 0, append(slices.Clone(first), missed...)...)
	late := &reader{h: h, at: fsm.Cursor{}}
	late.want(t, 0, append(slices.Clone(first), missed...)...)

	follower.restore(leader, at.Index+50, at.Term+1)        // as raft.Restore does with a backup
	r.want(t, 0, append(slices.Clone(first), missed...)...) // the hub has not noticed the restore yet
	step(h)
	r.seen = nil
	r.want(t, 1)
	again := follower.put(3)
	step(h)
	r.want(t, 1, again...)

	// This cursor is from before the restore, and its index is beyond the current end of the log. A
	// reader must not wait for the log to reach it.
	lost := fsm.Cursor{History: 0, Index: at.Index + 1000}
	ahead := &reader{h: h, at: lost}
	ahead.want(t, 1)
	w := &watch{watchFilter: &watchFilter{}, result: &gate.Result{View: gate.View{Store: follower.store}}}
	begun := time.Now()
	if err := w.begin(t.Context(), EncodeCursor([16]byte{}, lost)); err != nil || w.at != lost ||
		time.Since(begun) >= watchCheckInterval {
		t.Errorf("a watch from there: %v, at %+v, after %v", err, w.at, time.Since(begun))
	}
}

// asleep subscribes a watch to the hub, and puts it to sleep as if it had read all events.
func asleep(h *hub, a alarm, topics ...topic) *subscriber {
	s := h.subscribe(topics)
	h.sleep(s, h.to, h.count.Load(), a)
	return s
}

// An event wakes only the watches that match it, and their cursors point just before the event.
// When the other watches wake later, their cursors are already past the event, so they need not
// read it.
func TestHubWakesByTopic(t *testing.T) {
	n := newHistory(t).begin()
	h := newHub(n.store)
	for about, wakes := range map[topic]bool{
		{topicPath, "ml", "db"}: true, {topicPrefix, "ml", ""}: true, {topicPrefix, "ml", "d"}: true,
		{topicPrefix, "ml", "db"}: true,
		{topicPath, "ml", "d"}:    false, {topicPath, "hr", "db"}: false, {topicPrefix, "ml", "db/"}: false,
		{topicPrefix, "hr", ""}: false,
		{kind: topicPipelines}:  false,
	} {
		s := asleep(h, alarm{}, about)
		n.apply(n.Entry(n.Command("user/alice", "list", "ml", nil)))
		if step(h); len(s.woken) > 0 {
			t.Errorf("%v: woken by an entry without events", about)
		}
		made := n.put(hubBatch + 1)
		if step(h); (len(s.woken) > 0) != wakes {
			t.Errorf("%v: woken is %v", about, !wakes)
		}
		if !wakes {
			made = nil
		}
		(&reader{h: h, at: h.resume(s)}).want(t, 0, made...)
		h.unsubscribe(s)
	}
	if len(h.all)+len(h.byTopic) > 0 {
		t.Errorf("ended watches have left %v and %v", h.all, h.byTopic)
	}
}

func TestHubLosesNoEventBetweenReadAndSleep(t *testing.T) {
	n := newHistory(t).begin()
	h := newHub(n.store)
	s, at, count := h.subscribe([]topic{{topicPath, "ml", "db"}}), h.to, h.count.Load()
	made := n.put(1)
	step(h)
	if h.sleep(s, at, count, alarm{}); len(s.woken) == 0 {
		t.Error("the watch sleeps")
	}
	(&reader{h: h, at: h.resume(s)}).want(t, 0, made...)
}

func TestHubAlarms(t *testing.T) {
	h, now := newHub(newHistory(t).begin().store), time.Now()
	for a, wakes := range map[alarm]bool{
		{recheck: 100, beatTime: now, beatCount: 1}: true,
		{recheck: 101, beatTime: now, beatCount: 1}: false,
		{recheck: 101, beatTime: now.Add(1)}:        false,
		{recheck: 101, beatTime: now}:               true,
	} {
		s := asleep(h, a)
		if h.wakeDue(now, 100); (len(s.woken) > 0) != wakes {
			t.Errorf("%+v: woken is %v", a, !wakes)
		}
	}
}

// Log entries about unrelated objects wake no watch. A restore may have changed anything, so it
// wakes all watches.
func TestRestoreWakesEverybody(t *testing.T) {
	n := newHistory(t).begin()
	h := newHub(n.store)
	s := asleep(h, alarm{}, topic{topicPath, "ml", "other"})
	user := fsm.ObjUser("alice")
	outdated, stop := n.store.Outdated(fsm.Read{Object: user, Index: n.store.Index(user)})
	defer stop()
	n.put(1)
	if step(h); len(outdated)+len(s.woken) > 0 {
		t.Error("woken by a put")
	}
	n.restore(newHistory(t).begin(), 50, 5)
	if step(h); len(outdated) == 0 || len(s.woken) == 0 {
		t.Errorf("%d signals of the store, %d of the hub", len(outdated), len(s.woken))
	}
	(&reader{h: h, at: h.resume(s)}).want(t, 1)
}

func TestCursorText(t *testing.T) {
	ours, theirs := [16]byte{1}, [16]byte{2}
	c := fsm.Cursor{History: 1<<63 + 5, Index: 1 << 40, Ordinal: 1<<32 - 1}
	text := EncodeCursor(ours, c)
	if got, err := parseCursor(ours, text); err != nil || got != c {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := parseCursor(theirs, text); err == nil {
		t.Error("another cluster took it")
	}
	for i := range text {
		b := []byte(text)
		b[i] ^= 1
		if got, err := parseCursor(ours, string(b)); err == nil && got != c {
			t.Errorf("damaged at %d it is %+v", i, got)
		}
	}
}

// Any text that parses as a cursor must encode back to the same text.
func FuzzCursor(f *testing.F) {
	f.Add(EncodeCursor([16]byte{1}, fsm.Cursor{History: 1, Index: 2, Ordinal: 3}))
	f.Add("")
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := parseCursor([16]byte{1}, text); err == nil && EncodeCursor([16]byte{1}, c) != text {
			t.Errorf("%q is another form of %+v", text, c)
		}
	})
}
