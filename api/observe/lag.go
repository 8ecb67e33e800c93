package observe

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
)

// A node is behind when it has not reached what its leader had applied maxLag ago.
const (
	askEvery = time.Second
	maxLag   = 5 * time.Second
)

// progress is what lag needs of its node.
type progress interface {
	// LeaderPosition returns what the leader says that it has applied.
	LeaderPosition(ctx context.Context) (uint64, error)
	// Applied returns what this node has applied.
	Applied() uint64
}

// lag remembers positions of the leader that this node has not reached yet.
type lag struct {
	now func() time.Time

	mu    sync.Mutex // guards all below
	lag   cluster.Lag
	asked time.Time // when the leader was asked for the newest answer, or else first asked; zero: never
}

func newLag(now func() time.Time) *lag { return &lag{now: now} }

// follow asks the leader regularly until ctx ends.
func (l *lag) follow(ctx context.Context, node progress) {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	for {
		l.ask(ctx, node)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (l *lag) ask(ctx context.Context, node progress) {
	ctx, cancel := context.WithTimeout(ctx, askEvery)
	defer cancel()
	begin := l.now()
	index, err := node.LeaderPosition(ctx)
	if err != nil {
		if _, leaderless := errors.AsType[*cluster.NotLeaderError](err); !leaderless {
			l.unanswered(begin)
		}
		return
	}
	l.note(begin, index, node.Applied())
}

// unanswered starts the time of silence for a node that has never had an answer.
func (l *lag) unanswered(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked.IsZero() {
		l.asked = at
	}
}

func (l *lag) note(at time.Time, index, applied uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = at
	l.lag.Record(at, index, applied)
}

// behind returns how old the oldest position is that this node has not reached, and how long ago the leader has answered. The
// second value is negative until a leader has been asked.
func (l *lag) behind(applied uint64) (late, silent time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	late = l.lag.Behind(applied, now)
	if l.asked.IsZero() {
		return late, -1
	}
	return late, max(0, now.Sub(l.asked))
}
