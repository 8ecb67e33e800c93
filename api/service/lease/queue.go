package lease

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
)

const (
	// maxIssuing is how many leases of one role are issued at the same time to one user, or to the
	// workloads of one vault. With more, the calls would use up their timeout for the database
	// server while they wait for each other.
	maxIssuing = 32
	// maxIssueWait is how long a call waits for its turn before the client has to retry.
	maxIssueWait = 2 * time.Second
)

// issueQueue makes the jobs of a burst take turns before their leases are recorded.
type issueQueue struct {
	mu    sync.Mutex
	roles map[string]*roleQueue
}

type roleQueue struct {
	turns chan struct{}
	calls int // calls that have a turn or wait for one
}

// enter waits for a turn, and returns the function that ends it. It returns a RATE_LIMITED error if
// the wait is too long, or the error of ctx.
func (q *issueQueue) enter(ctx context.Context, role string) (leave func(), err error) {
	q.mu.Lock()
	r := q.roles[role]
	if r == nil {
		r = &roleQueue{turns: make(chan struct{}, maxIssuing)}
		q.roles[role] = r
	}
	r.calls++
	q.mu.Unlock()
	forget := func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if r.calls--; r.calls == 0 {
			delete(q.roles, role)
		}
	}
	select {
	case r.turns <- struct{}{}:
		return func() { <-r.turns; forget() }, nil
	case <-time.After(maxIssueWait):
		err = apierror.RateLimited(time.Millisecond + rand.N(900*time.Millisecond))
	case <-ctx.Done():
		err = ctx.Err()
	}
	forget()
	return nil, err
}
