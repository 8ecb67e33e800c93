package membership

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

// HealthTracker is which members answer the leader, and how far each has come. Votes and clean-up depend on it, so the leader asks
// each member itself and takes nobody else's word, such as gossip's.
type HealthTracker struct {
	Probe func(ctx context.Context, id string) (applied uint64, err error)

	mu      sync.Mutex // guards all below
	last    time.Time  // when the last round ended
	members map[string]MemberHealth
}

// MemberHealth is what the leader knows of one member. Times are by the leader's monotonic clock.
type MemberHealth struct {
	Applied          uint64
	unreachableSince time.Time // since when calls have failed; zero: it answers
	stableSince      time.Time // since when it has answered and kept up; zero: it does not
	rounds           int       // how many rounds in a row it has been steady
	lag              *Lag
}

const (
	healthInterval = 250 * time.Millisecond
	healthTimeout  = time.Second
	// maxPollGap is the longest time between two rounds that counts. After a longer one the leader itself was stopped or
	// suspended, and that nobody answered says nothing about the members.
	maxPollGap = 5 * time.Second
)

// Reset starts a term with no knowledge of anybody.
func (c *HealthTracker) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last, c.members = time.Time{}, make(map[string]MemberHealth)
}

// Poll asks everybody once. target is the last entry that the leader has applied.
func (c *HealthTracker) Poll(ctx context.Context, ids []string, target uint64) {
	type answer struct {
		id      string
		applied uint64
		err     error
	}
	began := time.Now()
	heard := replica.MapConcurrently(ids, func(id string) answer {
		ctx, cancel := context.WithTimeout(ctx, healthTimeout)
		defer cancel()
		applied, err := c.Probe(ctx, id)
		return answer{id, applied, err}
	})
	if ctx.Err() != nil {
		return // the term is over: that nobody answered says nothing about them
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	away := now.Sub(c.last) > maxPollGap+healthTimeout
	c.last = now
	if away {
		c.members = make(map[string]MemberHealth)
	}
	if now.Sub(began) > maxPollGap {
		return // the leader was stopped with calls under way, which have timed out since
	}
	next := make(map[string]MemberHealth, len(heard))
	for _, a := range heard {
		s := c.members[a.id]
		if s.lag == nil {
			s.lag = new(Lag)
		}
		if a.err == nil {
			s.lag.Record(began, target, a.applied)
		}
		switch {
		case a.err != nil:
			if s.unreachableSince.IsZero() {
				s.unreachableSince = began
			}
			s.stableSince, s.rounds = time.Time{}, 0
		case a.applied == 0 || a.applied+catchUpSlack < target:
			s.Applied, s.unreachableSince, s.stableSince, s.rounds = a.applied, time.Time{}, time.Time{}, 0
		default:
			s.Applied, s.unreachableSince = a.applied, time.Time{}
			if s.rounds++; s.stableSince.IsZero() {
				s.stableSince = began
			}
		}
		next[a.id] = s
	}
	c.members = next
}

// Get returns what is known of a member, and whether anything is.
func (c *HealthTracker) Get(id string) (MemberHealth, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, ok := c.members[id]
	return s, ok
}

// Reachable says whether a member answered when it was asked last.
func (c *HealthTracker) Reachable(id string) bool {
	s, ok := c.Get(id)
	return ok && s.unreachableSince.IsZero()
}

// StableFor says whether a member has kept up for that long, and in two rounds at least. A member that comes and goes does not
// become a voter.
func (c *HealthTracker) StableFor(id string, d time.Duration, now time.Time) bool {
	s, ok := c.Get(id)
	return ok && s.rounds >= 2 && now.Sub(s.stableSince) >= d
}

// UnreachableFor is how long nothing has been heard of a member.
func (c *HealthTracker) UnreachableFor(id string, now time.Time) time.Duration {
	if s, ok := c.Get(id); ok && !s.unreachableSince.IsZero() {
		return now.Sub(s.unreachableSince)
	}
	return 0
}

// LagOf returns for how long a member was behind this leader when it answered last.
func (c *HealthTracker) LagOf(id string, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s, ok := c.members[id]; ok && s.lag != nil {
		return s.lag.Behind(s.Applied, now)
	}
	return 0
}

// RunHealthTask asks the members while this node leads.
func (r *Manager) RunHealthTask(ctx context.Context) {
	r.Health.Reset()
	for range replica.Every(ctx, healthInterval) {
		var ids []string
		for _, m := range r.store.Members() {
			if m.ID != r.cfg.ID {
				ids = append(ids, m.ID)
			}
		}
		r.Health.Poll(ctx, ids, r.store.Position().Index)
	}
}

func (r *Manager) fetchApplied(ctx context.Context, id string) (uint64, error) {
	m, _ := r.store.Member(id)
	status, err := r.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
	if err != nil {
		return 0, err
	}
	r.offeredKeys.Store(string(m.Key), status.ServingKey)
	return status.Applied, nil
}
