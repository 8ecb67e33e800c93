package observe

import (
	"sync"
	"time"

	"github.com/hizo/hizo/fsm"
)

// Some numbers need a walk over the state. They are counted at most once every countEvery, however often a scraper asks.
const countEvery = 10 * time.Second

// overdueAfter is how late a rotation, or one of its steps, may be before it counts as overdue. A change of the leader, a
// restart of a server or the start of a window takes less time.
const overdueAfter = 15 * time.Minute

// counted holds the last counts.
type counted struct {
	rotations map[string]int
	overdue   time.Duration
	keys      int
	leases    fsm.LeaseCounts
}

// slowly returns the last counts, and counts again if they are old.
type slowly struct {
	mu   sync.Mutex
	at   time.Time
	last counted
}

func (s *slowly) read(store *fsm.Store) counted {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); s.at.IsZero() || now.Sub(s.at) >= countEvery {
		s.last = count(store)
		s.at = time.Now()
	}
	return s.last
}

func count(store *fsm.Store) counted {
	c := counted{leases: store.LeaseCounts()}
	c.rotations, c.overdue = rotations(store.Rotations(), store.Time())
	for _, k := range store.KeyRotations() {
		if k.Due != 0 {
			c.keys++
		}
	}
	return c
}

// rotations counts rotations by state, and finds the latest one. now is cluster time in ms.
func rotations(list []fsm.Rotation, now int64) (states map[string]int, worst time.Duration) {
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
			if r.NextRun > 0 && r.NextRun <= now { // outside of a window, NextRun is the start of the next one
				late = time.Duration(now-r.NextRun) * time.Millisecond
			}
		default:
			states["waiting"]++
		}
		if r.Tries > 0 {
			states["failing"]++
			if running { // waiting for the end of the grace is not late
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
