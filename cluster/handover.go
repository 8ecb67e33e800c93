package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/peerpb"
)

// A hand-over of leadership refuses no requests while it lasts, so it costs clients a few round trips only:
//
//	choose    a voter that answers, is unsealed and has nearly the whole log
//	drain     the entry in flight commits; what arrives waits in the queue
//	transfer  raft brings the successor's log up to date and has it stand for election at once
//	answer    what has waited gets a definite no, with the address of the new leader
//
// A crash in the middle is the crash of a leader. After a transfer that failed, this node leads on and proposes what has
// waited.

// ErrLeadershipTransfer says that leadership did not go to the node that was named. The message says why.
var ErrLeadershipTransfer = errors.New("leadership was not handed over")

// handover hands leadership over, one at a time.
type handover struct {
	*common
	keys     *KeyManager
	proposer *proposer
	leaders  *leaderWatch

	mu sync.Mutex // held during a hand-over
}

// Bounds of a hand-over.
const (
	askSuccessors = 500 * time.Millisecond // for their status
	catchUpSlack  = 64                     // entries that a successor may be behind when the drain begins
	awaitCatchUp  = 5 * time.Second        // for a successor that was named to catch up
	awaitDrain    = time.Second            // for the entry in flight to commit, while all requests wait
	awaitLeader   = 2 * time.Second        // for the new leader to be known
	awaitRaft     = 3 * time.Second        // for Raft to take entries again after a transfer that failed
)

// TransferLeadership hands leadership to another voter, or to the best one if to is empty. It returns nil once the successor
// leads. Requests that arrive meanwhile wait, and are then sent to the successor. The error is *NotLeaderError if this node
// does not lead, ErrUnknownMember, or ErrHandOver. After an error this node usually still leads. Ask Leader to be sure.
//
// This overrules Config.PreferredLeader. A successor that is named keeps leadership for its term. Without a name, this node is
// not preferred until it restarts or leads again.
func (n *Node) TransferLeadership(ctx context.Context, to string) error {
	if err := n.handover.to(ctx, "asked for", to); err != nil {
		return err
	}
	n.overrulePreference(to)
	return nil
}

// whyClock is the reason of a leader whose clock is wrong. It also hands over to a sealed voter: it takes no records, so no node can unseal
// while it leads.
const whyClock = "clock skew"

// try hands leadership over if that is possible. Duties call it, and nothing depends on its success.
func (h *handover) try(ctx context.Context, why, to string) {
	if h.IsLeader() && len(h.voters()) > 1 {
		_ = h.to(ctx, why, to)
	}
}

// to hands leadership to a voter, or to the best one if to is empty.
func (h *handover) to(ctx context.Context, why, to string) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.IsLeader() {
		return &NotLeaderError{Leader: h.leaderInfo()}
	}
	begun := time.Now()
	var chosen string
	defer func() {
		if err != nil {
			h.log.Warn("leadership was not handed over", "why", why, "to", cmp.Or(chosen, to), "error", err)
		} else {
			h.log.Info("handed leadership over", "why", why, "to", chosen, "took", time.Since(begun))
		}
	}()
	successors, err := h.successors(ctx, to, h.keys.sealed() || why == whyClock)
	if err != nil {
		return err
	}
	for _, chosen = range successors {
		if err = h.transfer(ctx, chosen); err == nil || !h.IsLeader() || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// successors lists the voters that could lead, best first, or the one that is named.
func (h *handover) successors(ctx context.Context, to string, evenSealed bool) ([]string, error) {
	voters := h.voters()
	if to != "" {
		if to == h.cfg.ID {
			return nil, fmt.Errorf("%w: %s leads already", ErrLeadershipTransfer, to)
		}
		if _, ok := h.store.Member(to); !ok {
			return nil, fmt.Errorf("%s: %w", to, ErrUnknownMember)
		}
		if !slices.Contains(voters, to) {
			return nil, fmt.Errorf("%w: %s has no vote (hizo cluster members shows who has)", ErrLeadershipTransfer, to)
		}
		return []string{to}, h.awaitFit(ctx, to, evenSealed)
	}
	found := h.candidates(ctx)
	if len(found) == 0 {
		return nil, fmt.Errorf("%w: no other voter with enough disk space answers", ErrLeadershipTransfer)
	}
	ids := make([]string, 0, len(found))
	for _, c := range found {
		ids = append(ids, c.id)
	}
	return ids, nil
}

// candidate is a voter that could lead.
type candidate struct {
	id        string
	sealed    bool
	preferred bool
	applied   uint64
}

// candidates asks the other voters, and returns those that answer and have room on their disks. Unsealed voters come first, and
// among them preferred leaders that keep up, then those whose state is newest.
func (h *handover) candidates(ctx context.Context) []candidate {
	ctx, cancel := context.WithTimeout(ctx, askSuccessors)
	defer cancel()
	ids := slices.DeleteFunc(h.voters(), func(id string) bool {
		m, ok := h.store.Member(id)
		return id == h.cfg.ID || !ok || !trusted(m) || m.NonVoter
	})
	found := askAll(ids, func(id string) candidate {
		status, err := h.peers.of(id).Status(ctx, &peerpb.StatusRequest{})
		if err != nil || status.DiskLow {
			return candidate{}
		}
		return candidate{id, status.Sealed, status.Preferred && status.Applied+catchUpSlack >= h.store.Position().Index, status.Applied}
	})
	found = slices.DeleteFunc(found, func(c candidate) bool { return c.id == "" })
	slices.SortFunc(found, func(a, b candidate) int {
		if a.sealed != b.sealed {
			if a.sealed {
				return 1
			}
			return -1
		}
		if a.preferred != b.preferred {
			if a.preferred {
				return -1
			}
			return 1
		}
		return cmp.Or(cmp.Compare(b.applied, a.applied), cmp.Compare(a.id, b.id))
	})
	return found
}

// awaitFit waits until a voter can lead. A sealed voter could not serve clients, and one that is far behind would take so long
// to catch up, while all requests wait, that Raft gives the transfer up. evenSealed is for a leader that can't serve either.
func (h *handover) awaitFit(ctx context.Context, id string, evenSealed bool) error {
	if m, ok := h.store.Member(id); !ok || !trusted(m) {
		return fmt.Errorf("%w: %s is not approved, or quarantined", ErrLeadershipTransfer, id)
	}
	ctx, cancel := context.WithTimeout(ctx, awaitCatchUp)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		status, err := h.peers.of(id).Status(ctx, &peerpb.StatusRequest{})
		switch {
		case err != nil:
			err = fmt.Errorf("%w: %s does not answer: %v", ErrLeadershipTransfer, id, peerError(err))
		case status.Sealed && !evenSealed:
			err = fmt.Errorf("%w: %s is sealed", ErrLeadershipTransfer, id)
		case status.DiskLow:
			err = fmt.Errorf("%w: the disk of %s is nearly full", ErrLeadershipTransfer, id)
		case status.Applied+catchUpSlack < h.store.Position().Index:
			err = fmt.Errorf("%w: %s is %d entries behind: try again when it has caught up", ErrLeadershipTransfer, id, h.store.Position().Index-status.Applied)
		default:
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return err
		}
	}
}

// transfer drains the proposer and transfers leadership. Once Raft has been asked, the end of ctx does not stop it, because no
// record may be proposed during a transfer. Raft gives up after two election time-outs.
func (h *handover) transfer(ctx context.Context, to string) error {
	defer h.proposer.undrain()
	draining, cancel := context.WithTimeout(ctx, awaitDrain)
	defer cancel()
	if err := h.proposer.drain(draining); err != nil {
		return fmt.Errorf("%w: the last entry was not committed in time: %v", ErrLeadershipTransfer, err)
	}
	if err := await(h.ctx, h.raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to))); err != nil {
		if h.ctx.Err() != nil {
			return ErrShutdown
		}
		h.awaitRefusals()
		return fmt.Errorf("%w: %v", ErrLeadershipTransfer, err)
	}
	return h.awaitSuccessor(to)
}

// awaitSuccessor waits until the new leader is known, so that the requests that have waited get its address.
func (h *handover) awaitSuccessor(to string) error {
	limit := time.NewTimer(awaitLeader)
	defer limit.Stop()
	for {
		changed := h.leaders.next()
		switch leader := h.leaderInfo().ID; leader {
		case to:
			return nil
		case "":
		default:
			if leader != h.cfg.ID || h.IsLeader() {
				return fmt.Errorf("%w: %s leads instead", ErrLeadershipTransfer, leader)
			}
		}
		select {
		case <-changed:
		case <-limit.C:
			return fmt.Errorf("%w: no node leads yet", ErrLeadershipTransfer)
		case <-h.ctx.Done():
			return ErrShutdown
		}
	}
}

// awaitRefusals waits until Raft takes entries again. After a transfer that failed, Raft refuses entries until its call to the
// successor has returned (raft.go, leaderLoop).
func (h *handover) awaitRefusals() {
	ctx, cancel := context.WithTimeout(h.ctx, awaitRaft)
	defer cancel()
	for errors.Is(await(ctx, h.raft.Barrier(awaitRaft)), raft.ErrLeadershipTransferInProgress) && Pause(ctx, 10*time.Millisecond) {
	}
}
