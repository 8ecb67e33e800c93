package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/peerpb"
)

// census is which members answer the leader, and how far each has come. Votes and clean-up depend on it, so the leader asks
// each member itself and takes nobody else's word, such as gossip's.
type census struct {
	probe func(ctx context.Context, id string) (applied uint64, err error)

	mu     sync.Mutex // guards all below
	last   time.Time  // when the last round ended
	people map[string]sighting
}

// sighting is what the leader knows of one member. Times are by the leader's monotonic clock.
type sighting struct {
	applied uint64
	silent  time.Time // since when calls have failed; zero: it answers
	steady  time.Time // since when it has answered and kept up; zero: it does not
	rounds  int       // how many rounds in a row it has been steady
	lag     *Lag
}

const (
	censusEvery = 250 * time.Millisecond
	censusCall  = time.Second
	// censusGap is the longest time between two rounds that counts. After a longer one the leader itself was stopped or
	// suspended, and that nobody answered says nothing about the members.
	censusGap = 5 * time.Second
)

// begin starts a term with no knowledge of anybody.
func (c *census) begin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last, c.people = time.Time{}, make(map[string]sighting)
}

// round asks everybody once. target is the last entry that the leader has applied.
func (c *census) round(ctx context.Context, ids []string, target uint64) {
	type answer struct {
		id      string
		applied uint64
		err     error
	}
	began := time.Now()
	heard := askAll(ids, func(id string) answer {
		ctx, cancel := context.WithTimeout(ctx, censusCall)
		defer cancel()
		applied, err := c.probe(ctx, id)
		return answer{id, applied, err}
	})
	if ctx.Err() != nil {
		return // the term is over: that nobody answered says nothing about them
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	away := now.Sub(c.last) > censusGap+censusCall
	c.last = now
	if away {
		c.people = make(map[string]sighting)
	}
	if now.Sub(began) > censusGap {
		return // the leader was stopped with calls under way, which have timed out since
	}
	next := make(map[string]sighting, len(heard))
	for _, a := range heard {
		s := c.people[a.id]
		if s.lag == nil {
			s.lag = new(Lag)
		}
		if a.err == nil {
			s.lag.Record(began, target, a.applied)
		}
		switch {
		case a.err != nil:
			if s.silent.IsZero() {
				s.silent = began
			}
			s.steady, s.rounds = time.Time{}, 0
		case a.applied == 0 || a.applied+catchUpSlack < target:
			s.applied, s.silent, s.steady, s.rounds = a.applied, time.Time{}, time.Time{}, 0
		default:
			s.applied, s.silent = a.applied, time.Time{}
			if s.rounds++; s.steady.IsZero() {
				s.steady = began
			}
		}
		next[a.id] = s
	}
	c.people = next
}

// of returns what is known of a member, and whether anything is.
func (c *census) of(id string) (sighting, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, ok := c.people[id]
	return s, ok
}

// answers says whether a member answered when it was asked last.
func (c *census) answers(id string) bool {
	s, ok := c.of(id)
	return ok && s.silent.IsZero()
}

// steadyFor says whether a member has kept up for that long, and in two rounds at least. A member that comes and goes does not
// become a voter.
func (c *census) steadyFor(id string, d time.Duration, now time.Time) bool {
	s, ok := c.of(id)
	return ok && s.rounds >= 2 && now.Sub(s.steady) >= d
}

// silentFor is how long nothing has been heard of a member.
func (c *census) silentFor(id string, now time.Time) time.Duration {
	if s, ok := c.of(id); ok && !s.silent.IsZero() {
		return now.Sub(s.silent)
	}
	return 0
}

// behind returns for how long a member was behind this leader when it answered last.
func (c *census) behind(id string, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s, ok := c.people[id]; ok && s.lag != nil {
		return s.lag.Behind(s.applied, now)
	}
	return 0
}

// censusDuty asks the members while this node leads.
func (r *MembershipManager) censusDuty(ctx context.Context) {
	r.census.begin()
	for range Every(ctx, censusEvery) {
		var ids []string
		for _, m := range r.store.Members() {
			if m.ID != r.cfg.ID {
				ids = append(ids, m.ID)
			}
		}
		r.census.round(ctx, ids, r.store.Position().Index)
	}
}

func (r *MembershipManager) askApplied(ctx context.Context, id string) (uint64, error) {
	m, _ := r.store.Member(id)
	status, err := r.peers.of(id).Status(ctx, &peerpb.StatusRequest{})
	if err != nil {
		return 0, err
	}
	r.offers.Store(string(m.Key), status.ServingKey)
	return status.Applied, nil
}
