package lease

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
)

const (
	// maxIssuing limits how many leases of one role are issued concurrently to one user, or to the
	// workloads of one vault. With more concurrency, the calls would spend their database timeout
	// waiting for each other.
	maxIssuing = 32
	// maxIssueWait is how long a call waits in the issueQueue. After that, the call fails and the
	// client has to retry.
	maxIssueWait = 2 * time.Second
)

// issueQueue limits how many leases are issued concurrently. In a burst of requests, the excess
// requests wait here before their leases are recorded.
type issueQueue struct {
	mu    sync.Mutex
	roles map[string]*roleQueue
}

type roleQueue struct {
	turns chan struct{}
	calls int // calls that have a turn or wait for one
}

// enter waits until the number of concurrent calls for role is below maxIssuing. The caller must
// call leave when it is done. enter returns a RATE_LIMITED error if the wait is too long, or the
// error of ctx.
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
