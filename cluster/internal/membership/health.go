package membership

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

// HealthTracker tracks which members the leader can reach, and their replication lag. The results
// decide which members are promoted or removed, so the leader polls each member directly instead of
// relying on gossip.
type HealthTracker struct {
	Probe func(ctx context.Context, id string) (applied uint64, err error)

	mu      sync.Mutex // guards the fields below
	last    time.Time  // when the last poll ended
	members map[string]MemberHealth
}

// MemberHealth is the leader's view of one member. Times come from the leader's monotonic clock.
type MemberHealth struct {
	Applied          uint64
	unreachableSince time.Time // when the member became unreachable; zero while it is reachable
	stableSince      time.Time // since when the member has been reachable and caught up; zero if it is not
	rounds           int       // consecutive polls in which the member was reachable and caught up
	lag              *Lag
}

const (
	healthInterval = 250 * time.Millisecond
	healthTimeout  = time.Second
	// maxPollGap is the longest expected gap between two polls. A longer gap means that the
	// leader's own process was suspended. Polls that fail then are not evidence that the members
	// are down.
	maxPollGap = 5 * time.Second
)

// Reset discards all observations at the start of a term.
func (h *HealthTracker) Reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last, h.members = time.Time{}, make(map[string]MemberHealth)
}

// Poll probes each of the given members once. The `target` argument is the leader's applied index,
// against which each member's lag is measured.
func (h *HealthTracker) Poll(ctx context.Context, ids []string, target uint64) {
	type response struct {
		id      string
		applied uint64
		err     error
	}
	began := time.Now()
	results := replica.MapConcurrently(ids, func(id string) response {
		ctx, cancel := context.WithTimeout(ctx, healthTimeout)
		defer cancel()
		applied, err := h.Probe(ctx, id)
		return response{id, applied, err}
	})
	if ctx.Err() != nil {
		return // the calls were canceled because this node is no longer the leader
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	away := now.Sub(h.last) > maxPollGap+healthTimeout
	h.last = now
	if away {
		h.members = make(map[string]MemberHealth)
	}
	if now.Sub(began) > maxPollGap {
		return // discard the results, because this process was probably suspended during the calls
	}
	next := make(map[string]MemberHealth, len(results))
	for _, a := range results {
		s := h.members[a.id]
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
	h.members = next
}

// Get returns the health of a member, and false if it has not been polled.
func (h *HealthTracker) Get(id string) (MemberHealth, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s, ok := h.members[id]
	return s, ok
}

// Reachable reports whether a member responded to the last poll.
func (h *HealthTracker) Reachable(id string) bool {
	s, ok := h.Get(id)
	return ok && s.unreachableSince.IsZero()
}

// StableFor reports whether a member has been continuously caught up for the duration d, and for at
// least two polls. Promotion requires this, so that a flapping member does not become a voter.
func (h *HealthTracker) StableFor(id string, d time.Duration, now time.Time) bool {
	s, ok := h.Get(id)
	return ok && s.rounds >= 2 && now.Sub(s.stableSince) >= d
}

// UnreachableFor returns how long a member has been unreachable, or 0.
func (h *HealthTracker) UnreachableFor(id string, now time.Time) time.Duration {
	if s, ok := h.Get(id); ok && !s.unreachableSince.IsZero() {
		return now.Sub(s.unreachableSince)
	}
	return 0
}

// LagOf returns a member's replication lag, based on its last response.
func (h *HealthTracker) LagOf(id string, now time.Time) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s, ok := h.members[id]; ok && s.lag != nil {
		return s.lag.Behind(s.Applied, now)
	}
	return 0
}

// RunHealthTask polls the members while this node leads.
func (mm *Manager) RunHealthTask(ctx context.Context) {
	mm.Health.Reset()
	mm.observations.Clear()
	for range replica.Every(ctx, healthInterval) {
		var ids []string
		for _, m := range mm.store.Members() {
			if m.ID != mm.cfg.ID {
				ids = append(ids, m.ID)
			}
		}
		mm.Health.Poll(ctx, ids, mm.store.Position().Index)
	}
}

func (mm *Manager) fetchApplied(ctx context.Context, id string) (uint64, error) {
	m, _ := mm.store.Member(id)
	sent := mm.cfg.Clock()
	status, err := mm.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
	if err != nil {
		mm.observations.Delete(id)
		return 0, err
	}
	mm.observe(id, status.Report, sent, mm.cfg.Clock())
	mm.offeredKeys.Store(string(m.Key), status.ServingKey)
	return status.Applied, nil
}
