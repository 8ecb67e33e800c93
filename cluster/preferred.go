package cluster

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/seal"
)

// preference holds the in-memory overrides of Config.PreferredLeader. A preference never affects an
// election. Instead, a leader that is not preferred transfers leadership once a preferred voter has
// been healthy for Config.ReturnAfter.
type preference struct {
	pinnedTerm atomic.Uint64 // term in which an operator chose this node as leader
	yielded    atomic.Bool   // set when an operator moves leadership away from this node for maintenance
	// end of the cooldown after a short term, during which this node is not preferred
	cooldownUntil atomic.Pointer[time.Time]
}

const (
	preferredChecks      = 12 // health checks of a preferred leader per Config.ReturnAfter
	preferredCallTimeout = 3 * time.Second
	cooldownFactor       = 10 // cooldown after a failed or short-lived transfer, as a multiple of Config.ReturnAfter
)

// isPreferred reports whether this node is a preferred leader and no override applies.
func (n *Node) isPreferred() bool {
	rests := n.preference.cooldownUntil.Load()
	return n.cfg.PreferredLeader && !n.preference.yielded.Load() && (rests == nil || time.Now().After(*rests))
}

// couldLead runs the checks whose failure would make this node give up leadership. The clock
// comparison also proves that it can reach a majority.
func (n *Node) couldLead(ctx context.Context) bool {
	if n.keys.Sealed() || n.replica.Disk.Status().Low {
		return false
	}
	if err := n.cfg.Seal.Healthy(ctx); err != nil && !errors.Is(err, seal.ErrBusy) {
		return false
	}
	c, err := n.clock.Compare(ctx, nil)
	return err == nil && c.Confirmed()
}

// coolDownAfterShortTerm is called when a term ends. It prevents leadership from flapping if this
// node has a fault that appears only while it leads.
func (n *Node) coolDownAfterShortTerm(began time.Time) {
	if rest := cooldownFactor * n.cfg.ReturnAfter; time.Since(began) < rest {
		n.preference.cooldownUntil.Store(new(time.Now().Add(rest)))
	}
}

// KeepLeadership stops this leader from transferring leadership to a preferred leader during the
// current term.
func (n *Node) KeepLeadership() { n.preference.pinnedTerm.Store(n.replica.Raft.CurrentTerm()) }

// overridePreference keeps the preferred-leader logic from undoing an operator's leadership
// transfer. The argument is the successor that the operator named, or empty.
func (n *Node) overridePreference(to string) {
	if to == "" {
		n.preference.yielded.Store(true)
		return
	}
	ctx, cancel := context.WithTimeout(n.replica.Ctx, preferredCallTimeout)
	defer cancel()
	_, err := n.peers.Client(to).KeepLead(ctx, &peerpb.KeepLeadRequest{})
	if err != nil {
		n.log.Warn("the new leader may transfer leadership to a preferred leader: repeat hizo cluster transfer-leader",
			"leader", to, "error", err)
	}
}

// runPreferredLeaderTask transfers leadership to a preferred voter that has been healthy and caught
// up for ReturnAfter.
func (n *Node) runPreferredLeaderTask(ctx context.Context, t *Term) {
	if n.cfg.PreferredLeader {
		return
	}
	passed := map[string]int{} // consecutive successful checks, by voter
	for range replica.Every(ctx, n.cfg.ReturnAfter/preferredChecks) {
		ids := slices.DeleteFunc(n.replica.Voters(), func(id string) bool { return id == n.cfg.ID })
		wants := replica.MapConcurrently(ids, func(id string) bool { return n.wantsLeadership(ctx, id) })
		if n.preference.pinnedTerm.Load() == t.Number() {
			return
		}
		for i, id := range ids {
			if passed[id]++; !wants[i] {
				delete(passed, id)
			}
			if passed[id] <= preferredChecks || !n.membership.Health.StableFor(id, n.cfg.ReturnAfter, time.Now()) {
				continue
			}
			n.membership.Leadership.TryTransfer(ctx, "a preferred leader is healthy", id)
			// cooldown after a failed transfer; a successful transfer cancels ctx
			replica.Pause(ctx, cooldownFactor*n.cfg.ReturnAfter)
			clear(passed)
			break
		}
	}
}

// wantsLeadership asks a voter whether it is preferred and could lead.
func (n *Node) wantsLeadership(ctx context.Context, id string) bool {
	if m, ok := n.store.Member(id); !ok || !replica.IsTrusted(m) || m.NonVoter || !n.membership.Health.Reachable(id) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, preferredCallTimeout)
	defer cancel()
	reply, err := n.peers.Client(id).WantsLead(ctx, &peerpb.WantsLeadRequest{})
	return err == nil && reply.Wants
}
