package watch

import (
	"time"

	"github.com/hizo/hizo/fsm"
)

// topic is a class of events that a watch subscribes to. An event wakes the watches that subscribe
// to its topic. A watch's topics must cover every event that its filters match, and may cover more.
type topic struct {
	kind        topicKind
	vault, path string
}

type topicKind uint8

const (
	topicPath topicKind = iota
	topicPrefix
	topicPipelines // changes to any pipeline of a vault, since a change could add the caller to it
)

// subscriber is the hub's record of a watch. The `asleep`, `at` and `alarm` fields are guarded by
// hub.mu.
type subscriber struct {
	topics []topic
	woken  chan struct{}

	asleep bool // whether the watch is waiting, with no matching events after its cursor
	at     fsm.Cursor
	alarm  alarm
}

// alarm specifies when a watch must wake up even without a matching event.
type alarm struct {
	recheck int64 // cluster time, in Unix milliseconds, at which permissions must be rechecked

	// A heartbeat is due once beatTime has passed and hub.count has reached beatCount.
	beatTime  time.Time
	beatCount uint64
}

func (a *alarm) beatDue(now time.Time, count uint64) bool {
	return count >= a.beatCount && !now.Before(a.beatTime)
}

// subscribe registers a watch with the hub. The watch starts out awake. The caller must call
// unsubscribe when the watch closes.
func (h *hub) subscribe(topics []topic) *subscriber {
	s := &subscriber{topics: topics, woken: make(chan struct{}, 1)}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all[s] = struct{}{}
	for _, t := range topics {
		if h.byTopic[t] == nil {
			h.byTopic[t] = make(map[*subscriber]struct{})
		}
		h.byTopic[t][s] = struct{}{}
	}
	return s
}

func (h *hub) unsubscribe(s *subscriber) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.all, s)
	for _, t := range s.topics {
		if delete(h.byTopic[t], s); len(h.byTopic[t]) == 0 {
			delete(h.byTopic, t)
		}
	}
}

// sleep marks a watch as asleep. The caller must then wait on s.woken and call resume. The `count`
// argument is hub.count from before the watch last read events. If hub.count has changed since,
// s.woken is signaled immediately.
func (h *hub) sleep(s *subscriber, at fsm.Cursor, count uint64, a alarm) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.at, s.alarm = at, a
	if s.asleep = count == h.count.Load(); !s.asleep {
		s.woken <- struct{}{}
	}
}

// resume marks a watch as awake, and returns the cursor to continue from. The cursor skips the
// non-matching events that arrived while the watch was asleep.
func (h *hub) resume(s *subscriber) fsm.Cursor {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wake(s)
	select {
	case <-s.woken:
	default:
	}
	return s.at
}

// wake advances a sleeping watch's cursor to the hub's newest event, and wakes the watch. h.mu must
// be held.
func (h *hub) wake(s *subscriber) {
	if !s.asleep {
		return
	}
	if s.at.History == h.to.History && s.at.Before(h.to) {
		s.at = h.to
	}
	s.asleep = false
	s.woken <- struct{}{} // never blocks: each sleep sends at most one value, which resume drains
}

func (h *hub) wakeEach(subscribers map[*subscriber]struct{}) {
	for s := range subscribers {
		h.wake(s)
	}
}

// wakeFor wakes the watches that match the event e. The caller must hold h.mu, and must call
// wakeFor before it advances h.to past e.
func (h *hub) wakeFor(e *fsm.Event) {
	h.wakeEach(h.byTopic[topic{topicPath, e.Vault, e.Path}])
	for n := range len(e.Path) + 1 {
		h.wakeEach(h.byTopic[topic{topicPrefix, e.Vault, e.Path[:n]}])
	}
	if e.Kind == fsm.EventPipelineChanged {
		h.wakeEach(h.byTopic[topic{kind: topicPipelines, vault: e.Vault}])
	}
}

// wakeDue wakes the watches whose alarm is due. clusterTime is in Unix milliseconds.
func (h *hub) wakeDue(now time.Time, clusterTime int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for s := range h.all {
		if clusterTime >= s.alarm.recheck || s.alarm.beatDue(now, h.count.Load()) {
			h.wake(s)
		}
	}
}

func (h *hub) wakeAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wakeEach(h.all)
}
