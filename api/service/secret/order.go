package secret

import (
	"context"
	"sync"

	"github.com/hizo/hizo/api/gate"
)

// reservations assigns version numbers to concurrent Put calls for the same secret. A value is
// encrypted for a specific version number, so the number must be chosen before the commit. Without
// reservations, concurrent calls would all pick the same number, and only one would succeed.
//
// A reserved number is only a prediction. If the state machine expects a different number, the call
// is retried.
//
// A Put holds its number from reserve until done. Raft commands must be in version order, so each
// Put waits until the previous Put has enqueued its command. If a Put fails, the numbers reserved
// after it are all wrong. New Puts then wait until the secret's queue is empty.
type reservations struct {
	mu     sync.Mutex
	queues map[string]*versionQueue
}

type versionQueue struct {
	next      uint32
	holders   int
	broken    bool
	exclusive bool          // whether new Put calls must wait until the queue is empty
	tail      chan struct{} // closed when the newest Put has enqueued its Raft command
	empty     chan struct{} // closed when the last Put in the queue is done
}

// reservation is the version number reserved for one Put call.
type reservation struct {
	version  uint32
	ordering gate.Ordering
	done     func(ok bool) // releases the reservation; call exactly once
}

func newReservations() *reservations { return &reservations{queues: make(map[string]*versionQueue)} }

// reserve joins the queue for a secret, waiting if necessary, and reserves a version number. The
// `next` callback returns the next unused version number in the store. If `exclusive` is true,
// reserve first waits until the queue is empty. Set it for a Put's last retry, and for a Put that
// reads the previous version.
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
		l.exclusive = true // keep new calls out, so that the queue drains and this call gets its turn
		empty := l.empty
		rs.mu.Unlock()
		select {
		case <-empty:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// enter adds a Put call to the queue. The caller must hold rs.mu; enter unlocks it.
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
		r.ordering.Enqueued() // unblock the next Put, even if this one failed before enqueuing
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
