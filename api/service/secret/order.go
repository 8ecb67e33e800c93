package secret

import (
	"context"
	"sync"

	"github.com/hizo/hizo/api/gate"
)

// reservations gives version numbers to concurrent puts to one path. Without it, all of them would
// encrypt for the same number, and Apply would accept only one. The numbers are a guess of the
// leader: Apply decides, and a wrong number costs another attempt.
//
// A put holds its number from reserve until done. The commands must enter the log in the order of
// their numbers, so each put waits until the one before it is queued for the log. If a put fails,
// the numbers behind it are wrong: the line is broken, and new puts wait until it is empty.
type reservations struct {
	mu    sync.Mutex
	lines map[string]*line
}

type line struct {
	next    uint32
	holders int
	broken  bool
	alone   bool          // accepts no further holder
	tail    chan struct{} // closed when the command of the newest holder is queued
	empty   chan struct{} // closed when the last holder is done
}

// reservation is the version number that one put holds.
type reservation struct {
	version  uint32
	ordering gate.Ordering
	done     func(ok bool) // call it once, at the end
}

func newReservations() *reservations { return &reservations{lines: make(map[string]*line)} }

// reserve waits to join the queue of a path. next returns the next version number by the state. A
// put that was refused too often asks for a line alone, and so does one that reads the version
// before it.
func (rs *reservations) reserve(ctx context.Context, path string, alone bool, next func() uint32) (*reservation, error) {
	for {
		rs.mu.Lock()
		l := rs.lines[path]
		if l == nil {
			l = &line{next: max(1, next()), empty: make(chan struct{}), alone: alone}
			rs.lines[path] = l
			return rs.enter(path, l), nil // unlocks
		}
		if !l.broken && !l.alone && !alone {
			return rs.enter(path, l), nil
		}
		l.alone = true // so that a steady stream of puts does not keep the line open for ever
		empty := l.empty
		rs.mu.Unlock()
		select {
		case <-empty:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// enter adds a holder. rs.mu is held, and released here.
func (rs *reservations) enter(path string, l *line) *reservation {
	defer rs.mu.Unlock()
	r := &reservation{version: l.next, ordering: gate.Ordering{After: l.tail}}
	l.next++
	l.holders++
	mine := make(chan struct{})
	l.tail = mine
	var once sync.Once
	r.ordering.Enqueued = func() { once.Do(func() { close(mine) }) }
	r.done = func(ok bool) {
		r.ordering.Enqueued() // so that nobody waits for a put that is gone
		rs.mu.Lock()
		defer rs.mu.Unlock()
		l.broken = l.broken || !ok
		if l.holders--; l.holders == 0 {
			delete(rs.lines, path)
			close(l.empty)
		}
	}
	return r
}
