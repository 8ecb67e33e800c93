package cluster

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

// preference holds temporary overrides of Config.PreferredLeader. That setting does not affect Raft
// elections. Instead, whichever node is elected transfers leadership to a preferred voter once that
// voter has been healthy for Config.ReturnAfter.
type preference struct {
	pinnedTerm atomic.Uint64 // term in which an operator chose this node as leader
	yielded    atomic.Bool   // set when an operator moves leadership away from this node for maintenance
	// cooldownUntil is set when this node loses leadership soon after gaining it. Until that time,
	// the node does not act as a preferred leader.
	cooldownUntil atomic.Pointer[time.Time]
}

const (
	// how many times a preferred leader's health is checked during Config.ReturnAfter
	preferredChecks      = 12
	preferredCallTimeout = 3 * time.Second
	// cooldownFactor times Config.ReturnAfter is the length of the cooldown that follows a failed
	// leadership transfer or a short term as leader.
	cooldownFactor = 10
)

// isPreferred reports whether this node is currently a preferred leader. Config.PreferredLeader
// must be set. The result is still false during a cooldown, or if an operator has moved leadership
// away from this node.
func (n *Node) isPreferred() bool {
	rests := n.preference.cooldownUntil.Load()
	return n.cfg.PreferredLeader && !n.preference.yielded.Load() && (rests == nil || time.Now().After(*rests))
}

// couldLead reports whether this node is healthy enough to be the leader. The node must be
// unsealed, and have free disk space and a working seal device. A majority of the voters must also
// confirm that its clock is correct.
func (n *Node) couldLead(ctx context.Context) bool {
	if n.keys.Sealed() || n.replica.Disk.Status().Low || n.sealHealth.Load().Failing() ||
		n.checkSeal(ctx, false) != nil { // the stored result is a few seconds old
		return false
	}
	c, err := n.clock.Compare(ctx, nil)
	return err == nil && c.Confirmed()
}

// coolDownAfterShortTerm is called when this node stops leading. If the term was short, the node
// stops being a preferred leader for a while. That prevents leadership from flapping if the node
// has a fault that appears only while it leads.
func (n *Node) coolDownAfterShortTerm(began time.Time) {
	if rest := cooldownFactor * n.cfg.ReturnAfter; time.Since(began) < rest {
		n.preference.cooldownUntil.Store(new(time.Now().Add(rest)))
	}
}

// KeepLeadership stops this leader from transferring leadership to a preferred leader during the
// current term.
func (n *Node) KeepLeadership() { n.preference.pinnedTerm.Store(n.replica.Raft.CurrentTerm()) }

// overridePreference is called for an operator's leadership transfer. It prevents leadership from
// returning automatically to a preferred leader. The `to` argument is the ID of the new leader, or
// empty if the operator did not choose one.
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
			// If the leadership transfer failed, wait before trying again. If it succeeded, ctx is
			// canceled and Pause returns early.
			replica.Pause(ctx, cooldownFactor*n.cfg.ReturnAfter)
			clear(passed)
			break
		}
	}
}

// wantsLeadership asks a voter whether it is a preferred leader and is healthy enough to lead.
func (n *Node) wantsLeadership(ctx context.Context, id string) bool {
	if m, ok := n.store.Member(id); !ok || !replica.IsTrusted(m) || m.NonVoter || !n.membership.Health.Reachable(id) {
		return false
	}
	if servesWeb(n.report()) && !servesWeb(n.membership.Observed(id).Report) {
		return false // runWebLeaderTask would transfer leadership back
	}
	ctx, cancel := context.WithTimeout(ctx, preferredCallTimeout)
	defer cancel()
	reply, err := n.peers.Client(id).WantsLead(ctx, &peerpb.WantsLeadRequest{})
	return err == nil && reply.Wants
}
