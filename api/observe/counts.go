package observe

import (
	"sync"
	"time"

	"github.com/hizo/hizo/fsm"
)

// countInterval is how long stateCounts are cached, so that not every scrape has to scan the state.
const countInterval = 10 * time.Second

// overdueAfter is how late a secret rotation, or one of its steps, must be to count as overdue. It
// is long enough that normal delays, such as a leader change or a server restart, do not count.
const overdueAfter = fsm.RotationOverdueAfter

// stateCounts are the metrics that need a scan of the state.
type stateCounts struct {
	rotations map[string]int
	overdue   time.Duration
	keys      int
	leases    fsm.LeaseCounts
}

// countCache caches stateCounts for countInterval.
type countCache struct {
	mu   sync.Mutex
	at   time.Time
	last stateCounts

	due      map[string]int
	dueUntil time.Time
}

// readDue counts the secrets by state. It keeps the result for 100 times as long as the scan took,
// so that scrapes use at most 1% of a CPU for it, however many secrets there are.
func (s *countCache) readDue(store *fsm.Store) map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if start := time.Now(); !start.Before(s.dueUntil) {
		s.due = countDue(store, store.Time())
		s.dueUntil = start.Add(100 * time.Since(start))
	}
	return s.due
}

func countDue(store *fsm.Store, now int64) map[string]int {
	states := map[string]int{string(fsm.DueExpired): 0, string(fsm.DueOld): 0, string(fsm.DueExpiring): 0, "unused": 0}
	for vault := range store.VaultsAfter("") {
		for path, age := range store.SecretAges(vault, "") {
			if due := store.Due(vault, path, age.Fields, now); due != "" {
				states[string(due)]++
			}
			states["unused"] += oneIf(store.IsUnused(vault, path, age, now))
		}
	}
	return states
}

func (s *countCache) read(store *fsm.Store) stateCounts {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); s.at.IsZero() || now.Sub(s.at) >= countInterval {
		s.last = countState(store)
		s.at = time.Now()
	}
	return s.last
}

func countState(store *fsm.Store) stateCounts {
	c := stateCounts{leases: store.LeaseCounts()}
	c.rotations, c.overdue = countRotations(store.Rotations(), store.Time())
	for _, k := range store.KeyRotations() {
		if k.Due != 0 {
			c.keys++
		}
	}
	return c
}

// countRotations counts rotations by state, and returns the delay of the most overdue rotation. The
// `now` argument is cluster time in milliseconds.
func countRotations(list []fsm.Rotation, now int64) (states map[string]int, worst time.Duration) {
	states = map[string]int{"waiting": 0, "due": 0, "running": 0, "failing": 0, "overdue": 0, "paused": 0}
	for i := range list {
		r := &list[i]
		running := r.Attempt.State != fsm.RotationIdle
		due := r.NextRun > 0 && r.NextRun <= now || r.Requested
		var late time.Duration
		switch {
		case running:
			states["running"]++
		case r.Paused:
			states["paused"]++
		case due:
			states["due"]++
			// Measure the delay from NextRun. If a rotation is restricted to a time window, NextRun
			// is the start of that window. Time spent waiting for the window is therefore not
			// included in the delay.
			if r.NextRun > 0 && r.NextRun <= now {
				late = time.Duration(now-r.NextRun) * time.Millisecond
			}
		default:
			states["waiting"]++
		}
		if r.Tries > 0 {
			states["failing"]++
			// A running rotation is late only if one of its steps is failing. A rotation that is
			// just waiting for its grace period to end is not late.
			if running {
				late = max(late, time.Duration(now-r.Attempt.Since)*time.Millisecond)
			}
		}
		if late > overdueAfter {
			states["overdue"]++
			worst = max(worst, late)
		}
	}
	return states, worst
}
