package secret

import (
	"context"
	"sync"

	"github.com/hizo/hizo/api/gate"
)

// reservations assigns version numbers to concurrent puts to one path. Without reservations, all
// puts would encrypt for the same version number, and Apply would accept only one. The numbers are
// optimistic: Apply checks them, and a wrong number causes a retry.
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
	exclusive bool          // whether new puts must wait instead of joining the queue
	tail      chan struct{} // closed when the newest put's command is queued for the log
	empty     chan struct{} // closed when the last put in the queue is done
}

// reservation is the version number that one put holds.
type reservation struct {
	version  uint32
	ordering gate.Ordering
	done     func(ok bool) // releases the reservation; call exactly once
}

func newReservations() *reservations { return &reservations{queues: make(map[string]*versionQueue)} }

// reserve waits to join the queue for a path, and reserves a version number. The next function
// returns the next version number according to the store. A put requests exclusive use of the queue
// on its last attempt, or if it reads the previous version.
func (rs *reservations) reserve(
	ctx context.Context, path string, exclusive bool, next func() uint32,
) (*reservation, error) {
	for {
		rs.mu.Lock()
		l := rs.queues[path]
		if l == nil {
			l = &versionQueue{next: max(1, next()), empty: make(chan struct{}), exclusive: exclusive}
			rs.queues[path] = l
			return rs.enter(path, l), nil // enter unlocks rs.mu
		}
		if !l.broken && !l.exclusive && !exclusive {
			return rs.enter(path, l), nil
		}
		l.exclusive = true // block newcomers, so that a stream of puts cannot starve this put
		empty := l.empty
		rs.mu.Unlock()
		select {
		case <-empty:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// enter adds a put to the queue. The caller must hold rs.mu; enter unlocks it.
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
