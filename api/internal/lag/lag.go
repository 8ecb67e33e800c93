// Package lag measures how far this node's state is behind its leader's. It asks the leader,
// because a follower that stores no log entries does not learn from Raft what it is missing.
package lag

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
)

// A node is behind if a result of Tracker.Behind exceeds its limit.
const (
	MaxLate   = 5 * time.Second
	MaxSilent = 2 * MaxLate // applies only while a leader is known
)

const pollInterval = time.Second

// Node is the part of a node that Tracker uses.
type Node interface {
	// LeaderPosition asks the leader for its applied index.
	LeaderPosition(ctx context.Context) (uint64, error)
	// Applied returns this node's applied index.
	Applied() uint64
}

// Tracker records the leader's applied indexes that this node has not reached yet.
type Tracker struct {
	now func() time.Time

	mu     sync.Mutex // guards the fields below
	lag    cluster.Lag
	polled time.Time // start of the last successful poll; until one succeeds, start of the first poll
}

// NewTracker returns a Tracker that reads the time from `now`.
func NewTracker(now func() time.Time) *Tracker { return &Tracker{now: now} }

// Run polls the leader until ctx is done.
func (l *Tracker) Run(ctx context.Context, node Node) {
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

func (l *Tracker) poll(ctx context.Context, node Node) {
	ctx, cancel := context.WithTimeout(ctx, MaxLate) // a slow leader is not a silent one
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
func (l *Tracker) recordFailure(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.polled.IsZero() {
		l.polled = at
	}
}

func (l *Tracker) record(at time.Time, index, applied uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.polled = at
	l.lag.Record(at, index, applied)
}

// Behind returns two durations. `late` is the age of the oldest index that the leader has reported
// and this node has not applied yet. `silent` is the time since the leader last responded, or
// negative before the first poll.
func (l *Tracker) Behind(applied uint64) (late, silent time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	late = l.lag.Behind(applied, now)
	if l.polled.IsZero() {
		return late, -1
	}
	return late, max(0, now.Sub(l.polled))
}
