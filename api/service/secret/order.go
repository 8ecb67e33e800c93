package secret

import (
	"context"
	"sync"

	"github.com/hizo/hizo/api/gate"
)

// reservations assigns version numbers to concurrent puts to one path. Without it they would all
// encrypt for the same number, and Apply would accept only one. The numbers are optimistic: Apply
// checks them, and a wrong one costs a retry.
//
// A put holds its number from reserve until done. Commands must enter the log in version order, so
// each put waits until its predecessor is enqueued. If a put fails, the numbers after it are wrong:
// the queue is marked broken, and new puts wait until it has drained.
type reservations struct {
	mu     sync.Mutex
	queues map[string]*versionQueue
}

type versionQueue struct {
	next      uint32
	holders   int
	broken    bool
	exclusive bool          // accepts no more holders
	tail      chan struct{} // closed when the command of the newest holder is queued
	empty     chan struct{} // closed when the last holder is done
}

// reservation is the version number that one put holds.
type reservation struct {
	version  uint32
	ordering gate.Ordering
	done     func(ok bool) // call it once, at the end
}

func newReservations() *reservations { return &reservations{queues: make(map[string]*versionQueue)} }

// reserve waits to join the queue of a path. next returns the next version number according to the
// state. A put requests exclusive use of the queue on its last attempt, or if it reads the previous
// version.
func (rs *reservations) reserve(
	ctx context.Context, path string, exclusive bool, next func() uint32,
) (*reservation, error) {
	for {
		rs.mu.Lock()
		l := rs.queues[path]
		if l == nil {
			l = &versionQueue{next: max(1, next()), empty: make(chan struct{}), exclusive: exclusive}
			rs.queues[path] = l
			return rs.enter(path, l), nil // unlocks
		}
		if !l.broken && !l.exclusive && !exclusive {
			return rs.enter(path, l), nil
		}
		l.exclusive = true // so that a steady stream of puts cannot starve this one
		empty := l.empty
		rs.mu.Unlock()
		select {
		case <-empty:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// enter adds a holder. The caller holds rs.mu, and enter releases it.
func (rs *reservations) enter(path string, l *versionQueue) *reservation {
	defer rs.mu.Unlock()
	r := &reservation{version: l.next, ordering: gate.Ordering{After: l.tail}}
	l.next++
	l.holders++
	mine := make(chan struct{})
	l.tail = mine
	var once sync.Once
	r.ordering.Enqueued = func() { once.Do(func() { close(mine) }) }
	r.done = func(ok bool) {
		r.ordering.Enqueued() // unblock the successor of a put that failed
		rs.mu.Lock()
		defer rs.mu.Unlock()
		l.broken = l.broken || !ok
		if l.holders--; l.holders == 0 {
			delete(rs.queues, path)
			close(l.empty)
		}
	}
	return r
}
