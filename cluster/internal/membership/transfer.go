package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// During a leadership transfer, requests are queued instead of rejected, so clients are delayed by
// only a few round trips. A transfer has five steps:
//
//	choose    pick a voter that is reachable, unsealed and nearly caught up
//	prove     have it sign with its seal device, to show that the device works
//	drain     let the entry in flight commit, and queue new records
//	transfer  Raft updates the successor's log and makes it start an election
//	redirect  reject the queued records, with the address of the new leader
//
// A crash during a transfer is handled like any leader crash. If the transfer fails, this node
// stays leader and proposes the queued records.

// ErrLeadershipTransfer means that a leadership transfer failed. The wrapping error says why.
var ErrLeadershipTransfer = errors.New("leadership transfer failed")

// LeadershipTransfer transfers leadership to another voter.
type LeadershipTransfer struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	keys *keys.Manager

	mu limit.Mutex // serializes transfers
}

// Limits of a leadership transfer.
const (
	statusTimeout = 500 * time.Millisecond // timeout for fetching the candidates' status
	proofTimeout  = 2 * time.Second        // how long the next leader's seal device may take to sign
	// lastProofTimeout replaces proofTimeout if waiting delays neither another candidate nor a
	// shutdown.
	lastProofTimeout = 5 * time.Second
	// catchUpSlack is the number of log entries by which the next leader may lag when the
	// leadership transfer starts.
	catchUpSlack   = 64
	catchUpTimeout = 5 * time.Second // how long an explicitly chosen next leader has to catch up
	// drainTimeout is how long to wait for the last proposed entry to commit. Client requests are
	// blocked during that wait.
	drainTimeout     = time.Second
	newLeaderTimeout = 2 * time.Second // timeout for learning who the new leader is
	raftReadyTimeout = 3 * time.Second // timeout for Raft to accept entries again after a failed transfer
)

// These reasons for a leadership transfer affect how the next leader is chosen.
const (
	// ReasonClockSkew means that the leader's clock is wrong. In this case even a sealed node may
	// become the leader. The current leader rejects all records, so no node could unseal until
	// leadership moves.
	ReasonClockSkew   = "clock skew"
	ReasonDiskLow     = "the disk is nearly full"
	ReasonSealFailing = "the seal is not responding"
	ReasonShutdown    = "this node stops"
	ReasonRequested   = "asked for" // by an operator, or by hizod before a shutdown
)

// TryTransfer is a best-effort Transfer. It acts only if this node is the leader and there is
// another voter.
func (lt *LeadershipTransfer) TryTransfer(ctx context.Context, why, to string) {
	if lt.replica.IsLeader() && len(lt.replica.Voters()) > 1 {
		_ = lt.Transfer(ctx, why, to)
	}
}

// Transfer transfers leadership to the voter with the given ID, or to the best candidate if the ID
// is empty. The why argument is logged as the reason.
func (lt *LeadershipTransfer) Transfer(ctx context.Context, why, to string) (err error) {
	if err := lt.mu.LockContext(ctx); err != nil {
		return fmt.Errorf("%w: another transfer is in progress: %w", ErrLeadershipTransfer, err)
	}
	defer lt.mu.Unlock()
	if !lt.replica.IsLeader() {
		return &replica.NotLeaderError{Leader: lt.replica.Leader()}
	}
	begun := time.Now()
	var chosen string
	defer func() {
		if err != nil {
			lt.log.Warn("leadership transfer failed", "why", why, "to", cmp.Or(chosen, to), "error", err)
		} else {
			lt.log.Info("transferred leadership", "why", why, "to", chosen, "took", time.Since(begun))
		}
	}()
	successors, err := lt.successors(ctx, to, lt.allowsSealed(why, to))
	if err != nil {
		return err
	}
	mayBeStopping := to == "" && (why == ReasonShutdown || why == ReasonRequested)
	for _, chosen = range successors {
		timeout := proofTimeout
		if chosen == successors[len(successors)-1] && !mayBeStopping {
			timeout = lastProofTimeout
		}
		if err = lt.proveSeal(ctx, chosen, timeout); err == nil {
			err = lt.drainAndTransfer(ctx, chosen)
		}
		if err == nil || !lt.replica.IsLeader() || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// allowsSealed reports whether a sealed voter can be the next leader.
func (lt *LeadershipTransfer) allowsSealed(why, to string) bool {
	switch {
	case lt.keys.Sealed() || why == ReasonClockSkew:
		return true
	case why == ReasonDiskLow || why == ReasonSealFailing:
		// This leader serves more requests than a sealed one, and would not get leadership back.
		// But if it cannot commit records, no voter can unseal until leadership moves.
		return !lt.replica.Proposer.Accepting() || lt.replica.Disk.Status().Full
	}
	return to == "" // this node is leaving, and an election could choose a sealed voter too
}

// proveSeal checks that a member's seal device works right now, by having it sign a clock reading.
// The member's own health report is not enough. The report is a few seconds old, so it misses an
// outage of all seal devices that has just begun.
func (lt *LeadershipTransfer) proveSeal(ctx context.Context, id string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err := lt.peers.Client(id).Clock(ctx, &peerpb.ClockRequest{Sign: true})
	if err = replica.FromStatusError(err); err == nil {
		cl, _ := lt.store.Cluster()
		m, _ := lt.store.Member(id)
		err = replica.VerifySignature(m, fsm.ClockReading{Node: id, Time: reply.Time}.Message(cl.ID, nil),
			reply.Signature)
	}
	if err != nil {
		return fmt.Errorf("%w: %s did not prove that its seal works: %v", ErrLeadershipTransfer, id, err)
	}
	return nil
}

// successors returns the voters that could become the next leader, best first. If the `to` argument
// names a voter, successors waits until that voter is eligible, and returns only that voter.
func (lt *LeadershipTransfer) successors(ctx context.Context, to string, evenSealed bool) ([]string, error) {
	voters := lt.replica.Voters()
	if to != "" {
		if to == lt.cfg.ID {
			return nil, fmt.Errorf("%w: %s leads already", ErrLeadershipTransfer, to)
		}
		if _, ok := lt.store.Member(to); !ok {
			return nil, fmt.Errorf("%s: %w", to, replica.ErrUnknownMember)
		}
		if !slices.Contains(voters, to) {
			return nil, fmt.Errorf("%w: %s has no vote (hizo cluster members shows who has)", ErrLeadershipTransfer, to)
		}
		return []string{to}, lt.waitUntilEligible(ctx, to, evenSealed)
	}
	found := lt.Candidates(ctx)
	if len(found) == 0 {
		return nil, fmt.Errorf("%w: no other voter with enough disk space and a working seal is reachable",
			ErrLeadershipTransfer)
	}
	ids := make([]string, 0, len(found))
	for _, c := range found {
		if evenSealed || !c.Sealed {
			ids = append(ids, c.ID)
		}
	}
	if len(ids) == 0 {
		return nil, fmt.Errorf("%w: the voters that could lead are sealed", ErrLeadershipTransfer)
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

// Candidates returns the other voters that are reachable, have enough disk space and report a
// working seal device, best first. Unsealed voters come before sealed voters. Within each group,
// preferred leaders that are caught up come first, and then the voters with the highest applied
// index.
func (lt *LeadershipTransfer) Candidates(ctx context.Context) []Candidate {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	ids := slices.DeleteFunc(lt.replica.Voters(), func(id string) bool {
		m, ok := lt.store.Member(id)
		return id == lt.cfg.ID || !ok || !replica.IsTrusted(m) || m.NonVoter
	})
	found := replica.MapConcurrently(ids, func(id string) Candidate {
		status, err := lt.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
		if err != nil || status.DiskLow || status.Report.GetSealFailing() {
			return Candidate{}
		}
		return Candidate{
			id, status.Sealed, status.Preferred && status.Applied+catchUpSlack >= lt.store.Position().Index,
			status.Applied,
		}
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

// waitUntilEligible waits until a voter is caught up and unsealed, so that it can serve clients as
// soon as it becomes leader. If evenSealed is true, a sealed voter is eligible too.
func (lt *LeadershipTransfer) waitUntilEligible(ctx context.Context, id string, evenSealed bool) error {
	if m, ok := lt.store.Member(id); !ok || !replica.IsTrusted(m) {
		return fmt.Errorf("%w: %s is not approved, or quarantined", ErrLeadershipTransfer, id)
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		status, err := lt.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
		switch {
		case err != nil:
			err = fmt.Errorf("%w: %s is unreachable: %v", ErrLeadershipTransfer, id, replica.FromStatusError(err))
		case status.Sealed && !evenSealed:
			err = fmt.Errorf("%w: %s is sealed", ErrLeadershipTransfer, id)
		case status.DiskLow:
			err = fmt.Errorf("%w: the disk of %s is nearly full", ErrLeadershipTransfer, id)
		case status.Applied+catchUpSlack < lt.store.Position().Index:
			err = fmt.Errorf("%w: %s is %d entries behind: try again when it has caught up", ErrLeadershipTransfer, id,
				lt.store.Position().Index-status.Applied)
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

// drainAndTransfer waits for the proposed entries to commit, and then transfers leadership. Once
// Raft has started the transfer, canceling ctx has no effect, because proposals must stay paused
// until the transfer ends. Raft aborts the transfer after two election timeouts.
func (lt *LeadershipTransfer) drainAndTransfer(ctx context.Context, to string) error {
	defer lt.replica.Proposer.Resume()
	draining, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	if err := lt.replica.Proposer.Drain(draining); err != nil {
		return fmt.Errorf("%w: the last entry was not committed in time: %v", ErrLeadershipTransfer, err)
	}
	if err := replica.AwaitFuture(lt.replica.Ctx, lt.replica.Raft.LeadershipTransferToServer(raft.ServerID(to),
		raft.ServerAddress(to))); err != nil {
		if lt.replica.Ctx.Err() != nil {
			return replica.ErrShutdown
		}
		lt.waitForRaftReady()
		return fmt.Errorf("%w: %v", ErrLeadershipTransfer, err)
	}
	return lt.waitForSuccessor(to)
}

// waitForSuccessor waits until the new leader is known, so that queued requests can be redirected
// to it.
func (lt *LeadershipTransfer) waitForSuccessor(to string) error {
	limit := time.NewTimer(newLeaderTimeout)
	defer limit.Stop()
	for {
		changed := lt.replica.Leaders.Next()
		switch leader := lt.replica.Leader().ID; leader {
		case to:
			return nil
		case "":
		default:
			if leader != lt.cfg.ID || lt.replica.IsLeader() {
				return fmt.Errorf("%w: %s leads instead", ErrLeadershipTransfer, leader)
			}
		}
		select {
		case <-changed:
		case <-limit.C:
			return fmt.Errorf("%w: no node leads yet", ErrLeadershipTransfer)
		case <-lt.replica.Ctx.Done():
			return replica.ErrShutdown
		}
	}
}

// waitForRaftReady waits until Raft accepts entries again after a failed leadership transfer. Raft
// rejects entries until its RPC to the intended new leader has returned (hashicorp/raft, raft.go,
// leaderLoop).
func (lt *LeadershipTransfer) waitForRaftReady() {
	ctx, cancel := context.WithTimeout(lt.replica.Ctx, raftReadyTimeout)
	defer cancel()
	for errors.Is(replica.AwaitFuture(ctx, lt.replica.Raft.Barrier(raftReadyTimeout)),
		raft.ErrLeadershipTransferInProgress) && replica.Pause(ctx, 10*time.Millisecond) {
	}
}
