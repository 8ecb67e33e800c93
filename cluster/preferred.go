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

// preference is what overrules Config.PreferredLeader. A preference never changes an election: a leader that is not preferred
// hands over later, once a preferred voter has been fit for Config.ReturnAfter. Nothing of this is stored.
type preference struct {
	pinnedTerm    atomic.Uint64             // the term for which an operator has named this node
	yielded       atomic.Bool               // an operator has moved leadership away from this node, to work on it
	cooldownUntil atomic.Pointer[time.Time] // until when this node stands back after a short term
}

const (
	preferredChecks      = 12              // how often a leader asks within ReturnAfter
	preferredCallTimeout = 3 * time.Second // for each answer
	cooldownFactor       = 10              // times ReturnAfter: the pause after a return that failed or did not last
)

// isPreferred says whether this node is a preferred leader that does not stand back.
func (n *Node) isPreferred() bool {
	rests := n.preference.cooldownUntil.Load()
	return n.cfg.PreferredLeader && !n.preference.yielded.Load() && (rests == nil || time.Now().After(*rests))
}

// couldLead makes the checks that would end this node's term. Comparing the clocks also proves that it reaches a majority.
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

// coolDownAfterShortTerm is called when a term ends. It keeps leadership from going back and forth if this node has a fault that
// shows only while it leads.
func (n *Node) coolDownAfterShortTerm(began time.Time) {
	if rest := cooldownFactor * n.cfg.ReturnAfter; time.Since(began) < rest {
		n.preference.cooldownUntil.Store(new(time.Now().Add(rest)))
	}
}

// KeepLeadership keeps this leader from handing over to a preferred leader during the present term.
func (n *Node) KeepLeadership() { n.preference.pinnedTerm.Store(n.replica.Raft.CurrentTerm()) }

// overridePreference makes a transfer last that an operator has asked for. to is the successor, if the operator has named it.
func (n *Node) overridePreference(to string) {
	if to == "" {
		n.preference.yielded.Store(true)
		return
	}
	ctx, cancel := context.WithTimeout(n.replica.Ctx, preferredCallTimeout)
	defer cancel()
	_, err := n.peers.Client(to).KeepLead(ctx, &peerpb.KeepLeadRequest{})
	if err != nil {
		n.log.Warn("the new leader may hand over to a preferred leader: repeat hizo cluster transfer-leader", "leader", to, "error", err)
	}
}

// runPreferredLeaderTask hands leadership to a preferred voter that has wanted it, and has kept up with the log, for ReturnAfter.
func (n *Node) runPreferredLeaderTask(ctx context.Context, t *Term) {
	if n.cfg.PreferredLeader {
		return
	}
	passed := map[string]int{} // checks in a row, by voter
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
			n.membership.Leadership.TryTransfer(ctx, "a preferred leader is fit", id)
			replica.Pause(ctx, cooldownFactor*n.cfg.ReturnAfter) // ends with the term, unless the hand-over has failed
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
