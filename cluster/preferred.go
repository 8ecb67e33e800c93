package cluster

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/seal"
)

// preference is what overrules Config.PreferredLeader. A preference never changes an election: a leader that is not preferred
// hands over later, once a preferred voter has been fit for Config.ReturnAfter. Nothing of this is stored.
type preference struct {
	kept    atomic.Uint64             // the term for which an operator has named this node
	yielded atomic.Bool               // an operator has moved leadership away from this node, to work on it
	rests   atomic.Pointer[time.Time] // until when this node stands back after a short term
}

const (
	returnChecks = 12              // how often a leader asks within ReturnAfter
	returnCall   = 3 * time.Second // for each answer
	restFactor   = 10              // times ReturnAfter: the pause after a return that failed or did not last
)

// preferred says whether this node is a preferred leader that does not stand back.
func (n *Node) preferred() bool {
	rests := n.preference.rests.Load()
	return n.cfg.PreferredLeader && !n.preference.yielded.Load() && (rests == nil || time.Now().After(*rests))
}

// couldLead makes the checks that would end this node's term. Comparing the clocks also proves that it reaches a majority.
func (n *Node) couldLead(ctx context.Context) bool {
	if n.keys.sealed() || n.disk.Status().Low {
		return false
	}
	if err := n.cfg.Seal.Healthy(ctx); err != nil && !errors.Is(err, seal.ErrBusy) {
		return false
	}
	c, err := n.clock.compare(ctx, nil)
	return err == nil && c.fine()
}

// restAfterShortTerm is called when a term ends. It keeps leadership from going back and forth if this node has a fault that
// shows only while it leads.
func (n *Node) restAfterShortTerm(began time.Time) {
	if rest := restFactor * n.cfg.ReturnAfter; time.Since(began) < rest {
		n.preference.rests.Store(new(time.Now().Add(rest)))
	}
}

// KeepLeadership keeps this leader from handing over to a preferred leader during the present term.
func (n *Node) KeepLeadership() { n.preference.kept.Store(n.raft.CurrentTerm()) }

// overrulePreference makes a transfer last that an operator has asked for. to is the successor, if the operator has named it.
func (n *Node) overrulePreference(to string) {
	if to == "" {
		n.preference.yielded.Store(true)
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, returnCall)
	defer cancel()
	_, err := n.peers.of(to).KeepLead(ctx, &peerpb.KeepLeadRequest{})
	if err != nil {
		n.log.Warn("the new leader may hand over to a preferred leader: repeat hizo cluster transfer-leader", "leader", to, "error", err)
	}
}

// returnDuty hands leadership to a preferred voter that has wanted it, and has kept up with the log, for ReturnAfter.
func (n *Node) returnDuty(ctx context.Context, t *Term) {
	if n.cfg.PreferredLeader {
		return
	}
	passed := map[string]int{} // checks in a row, by voter
	for range Every(ctx, n.cfg.ReturnAfter/returnChecks) {
		ids := slices.DeleteFunc(n.voters(), func(id string) bool { return id == n.cfg.ID })
		wants := askAll(ids, func(id string) bool { return n.wantsLead(ctx, id) })
		if n.preference.kept.Load() == t.number {
			return
		}
		for i, id := range ids {
			if passed[id]++; !wants[i] {
				delete(passed, id)
			}
			if passed[id] <= returnChecks || !n.roster.census.steadyFor(id, n.cfg.ReturnAfter, time.Now()) {
				continue
			}
			n.handover.try(ctx, "a preferred leader is fit", id)
			Pause(ctx, restFactor*n.cfg.ReturnAfter) // ends with the term, unless the hand-over has failed
			clear(passed)
			break
		}
	}
}

// wantsLead asks a voter whether it is preferred and could lead.
func (n *Node) wantsLead(ctx context.Context, id string) bool {
	if m, ok := n.store.Member(id); !ok || !trusted(m) || m.NonVoter || !n.roster.census.answers(id) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, returnCall)
	defer cancel()
	reply, err := n.peers.of(id).WantsLead(ctx, &peerpb.WantsLeadRequest{})
	return err == nil && reply.Wants
}
