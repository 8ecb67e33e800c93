package observe

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
)

// A node is behind if it has not yet applied a log entry that its leader applied at least maxLag
// ago.
const (
	pollInterval = time.Second
	maxLag       = 5 * time.Second
)

// progress is the part of a node that lagTracker uses.
type progress interface {
	// LeaderPosition asks the leader for its applied index.
	LeaderPosition(ctx context.Context) (uint64, error)
	// Applied returns this node's applied index.
	Applied() uint64
}

// lagTracker records the leader's applied indexes that this node has not reached yet.
type lagTracker struct {
	now func() time.Time

	mu     sync.Mutex // guards the fields below
	lag    cluster.Lag
	polled time.Time // start of the last successful poll; until one succeeds, start of the first poll
}

func newLagTracker(now func() time.Time) *lagTracker { return &lagTracker{now: now} }

// run polls the leader until ctx is done.
func (l *lagTracker) run(ctx context.Context, node progress) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		l.poll(ctx, node)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (l *lagTracker) poll(ctx context.Context, node progress) {
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	begin := l.now()
	index, err := node.LeaderPosition(ctx)
	if err != nil {
		if _, leaderless := errors.AsType[*cluster.NotLeaderError](err); !leaderless {
			l.recordFailure(begin)
		}
		return
	}
	l.record(begin, index, node.Applied())
}

// recordFailure records a failed poll of the leader. If this was the very first poll, the leader is
// considered unresponsive since `at`. Later failures change nothing.
func (l *lagTracker) recordFailure(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.polled.IsZero() {
		l.polled = at
	}
}

func (l *lagTracker) record(at time.Time, index, applied uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.polled = at
	l.lag.Record(at, index, applied)
}

// behind returns two durations. `late` is the age of the oldest index that the leader has reported
// and this node has not applied yet. `silent` is the time since the leader last responded, or
// negative before the first poll.
func (l *lagTracker) behind(applied uint64) (late, silent time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	late = l.lag.Behind(applied, now)
	if l.polled.IsZero() {
		return late, -1
	}
	return late, max(0, now.Sub(l.polled))
}
