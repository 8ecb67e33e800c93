package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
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

// LeadershipTransfer hands leadership over, one at a time.
type LeadershipTransfer struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	keys *keys.Manager

	mu sync.Mutex // held during a hand-over
}

// Bounds of a hand-over.
const (
	statusTimeout    = 500 * time.Millisecond // for their status
	catchUpSlack     = 64                     // entries that a successor may be behind when the drain begins
	catchUpTimeout   = 5 * time.Second        // for a successor that was named to catch up
	drainTimeout     = time.Second            // for the entry in flight to commit, while all requests wait
	newLeaderTimeout = 2 * time.Second        // for the new leader to be known
	raftReadyTimeout = 3 * time.Second        // for Raft to take entries again after a transfer that failed
)

// ReasonClockSkew is the reason of a leader whose clock is wrong. It also hands over to a sealed voter: it takes no records, so no node can unseal
// while it leads.
const ReasonClockSkew = "clock skew"

// TryTransfer hands leadership over if that is possible. Duties call it, and nothing depends on its success.
func (h *LeadershipTransfer) TryTransfer(ctx context.Context, why, to string) {
	if h.replica.IsLeader() && len(h.replica.Voters()) > 1 {
		_ = h.Transfer(ctx, why, to)
	}
}

// Transfer hands leadership to a voter, or to the best one if to is empty.
func (h *LeadershipTransfer) Transfer(ctx context.Context, why, to string) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.replica.IsLeader() {
		return &replica.NotLeaderError{Leader: h.replica.Leader()}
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
	successors, err := h.successors(ctx, to, h.keys.Sealed() || why == ReasonClockSkew)
	if err != nil {
		return err
	}
	for _, chosen = range successors {
		if err = h.drainAndTransfer(ctx, chosen); err == nil || !h.replica.IsLeader() || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// successors lists the voters that could lead, best first, or the one that is named.
func (h *LeadershipTransfer) successors(ctx context.Context, to string, evenSealed bool) ([]string, error) {
	voters := h.replica.Voters()
	if to != "" {
		if to == h.cfg.ID {
			return nil, fmt.Errorf("%w: %s leads already", ErrLeadershipTransfer, to)
		}
		if _, ok := h.store.Member(to); !ok {
			return nil, fmt.Errorf("%s: %w", to, replica.ErrUnknownMember)
		}
		if !slices.Contains(voters, to) {
			return nil, fmt.Errorf("%w: %s has no vote (hizo cluster members shows who has)", ErrLeadershipTransfer, to)
		}
		return []string{to}, h.waitUntilEligible(ctx, to, evenSealed)
	}
	found := h.Candidates(ctx)
	if len(found) == 0 {
		return nil, fmt.Errorf("%w: no other voter with enough disk space answers", ErrLeadershipTransfer)
	}
	ids := make([]string, 0, len(found))
	for _, c := range found {
		ids = append(ids, c.ID)
	}
	return ids, nil
}

// Candidate is a voter that could lead.
type Candidate struct {
	ID        string
	Sealed    bool
	preferred bool
	applied   uint64
}

// Candidates asks the other voters, and returns those that answer and have room on their disks. Unsealed voters come first, and
// among them preferred leaders that keep up, then those whose state is newest.
func (h *LeadershipTransfer) Candidates(ctx context.Context) []Candidate {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	ids := slices.DeleteFunc(h.replica.Voters(), func(id string) bool {
		m, ok := h.store.Member(id)
		return id == h.cfg.ID || !ok || !replica.IsTrusted(m) || m.NonVoter
	})
	found := replica.MapConcurrently(ids, func(id string) Candidate {
		status, err := h.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
		if err != nil || status.DiskLow {
			return Candidate{}
		}
		return Candidate{id, status.Sealed, status.Preferred && status.Applied+catchUpSlack >= h.store.Position().Index, status.Applied}
	})
	found = slices.DeleteFunc(found, func(c Candidate) bool { return c.ID == "" })
	slices.SortFunc(found, func(a, b Candidate) int {
		if a.Sealed != b.Sealed {
			if a.Sealed {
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
		return cmp.Or(cmp.Compare(b.applied, a.applied), cmp.Compare(a.ID, b.ID))
	})
	return found
}

// waitUntilEligible waits until a voter can lead. A sealed voter could not serve clients, and one that is far behind would take so long
// to catch up, while all requests wait, that Raft gives the transfer up. evenSealed is for a leader that can't serve either.
func (h *LeadershipTransfer) waitUntilEligible(ctx context.Context, id string, evenSealed bool) error {
	if m, ok := h.store.Member(id); !ok || !replica.IsTrusted(m) {
		return fmt.Errorf("%w: %s is not approved, or quarantined", ErrLeadershipTransfer, id)
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		status, err := h.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
		switch {
		case err != nil:
			err = fmt.Errorf("%w: %s does not answer: %v", ErrLeadershipTransfer, id, replica.FromStatusError(err))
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

// drainAndTransfer drains the proposer and transfers leadership. Once Raft has been asked, the end of ctx does not stop it, because no
// record may be proposed during a transfer. Raft gives up after two election time-outs.
func (h *LeadershipTransfer) drainAndTransfer(ctx context.Context, to string) error {
	defer h.replica.Proposer.Resume()
	draining, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	if err := h.replica.Proposer.Drain(draining); err != nil {
		return fmt.Errorf("%w: the last entry was not committed in time: %v", ErrLeadershipTransfer, err)
	}
	if err := replica.AwaitFuture(h.replica.Ctx, h.replica.Raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to))); err != nil {
		if h.replica.Ctx.Err() != nil {
			return replica.ErrShutdown
		}
		h.waitForRaftReady()
		return fmt.Errorf("%w: %v", ErrLeadershipTransfer, err)
	}
	return h.waitForSuccessor(to)
}

// waitForSuccessor waits until the new leader is known, so that the requests that have waited get its address.
func (h *LeadershipTransfer) waitForSuccessor(to string) error {
	limit := time.NewTimer(newLeaderTimeout)
	defer limit.Stop()
	for {
		changed := h.replica.Leaders.Next()
		switch leader := h.replica.Leader().ID; leader {
		case to:
			return nil
		case "":
		default:
			if leader != h.cfg.ID || h.replica.IsLeader() {
				return fmt.Errorf("%w: %s leads instead", ErrLeadershipTransfer, leader)
			}
		}
		select {
		case <-changed:
		case <-limit.C:
			return fmt.Errorf("%w: no node leads yet", ErrLeadershipTransfer)
		case <-h.replica.Ctx.Done():
			return replica.ErrShutdown
		}
	}
}

// waitForRaftReady waits until Raft takes entries again. After a transfer that failed, Raft refuses entries until its call to the
// successor has returned (raft.go, leaderLoop).
func (h *LeadershipTransfer) waitForRaftReady() {
	ctx, cancel := context.WithTimeout(h.replica.Ctx, raftReadyTimeout)
	defer cancel()
	for errors.Is(replica.AwaitFuture(ctx, h.replica.Raft.Barrier(raftReadyTimeout)), raft.ErrLeadershipTransferInProgress) && replica.Pause(ctx, 10*time.Millisecond) {
	}
}
