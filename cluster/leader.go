package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/clock"
	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

var (
	errTermOver = errors.New("this node does not lead any more")
	errNewTerm  = errors.New("a new term has begun")
)

// followLeadership starts and stops the leader's background tasks as Raft reports leadership
// changes. If several notifications are pending, it acts only on the latest. It can therefore see
// two "became leader" notifications in a row, which means that leadership was lost and regained in
// between.
func (n *Node) followLeadership() {
	end := func(error) {}
	defer func() { end(ErrShutdown) }()
	for {
		var up bool
		select {
		case up = <-n.replica.Notify:
		case <-n.replica.Ctx.Done():
			return
		}
	drain:
		for {
			select {
			case up = <-n.replica.Notify:
			default:
				break drain
			}
		}
		end(errNewTerm)
		end = func(error) {}
		if !up {
			n.replica.Proposer.CloseWith(replica.ErrNotLeading)
			n.log.Info("does not lead any more")
			continue
		}
		ctx, cancel := context.WithCancelCause(n.replica.Ctx)
		var wg sync.WaitGroup
		wg.Go(func() { n.lead(ctx) })
		end = func(why error) {
			if why == errNewTerm {
				why = errTermOver
			}
			cancel(why)
			n.replica.Proposer.CloseWith(replica.ErrNotLeading)
			wg.Wait()
		}
	}
}

// lead runs one term as leader, and returns when all its tasks have returned. Raft reports
// leadership before this node has applied the entries of earlier terms, so lead first waits for a
// Barrier. Records that arrive in the meantime are queued in the proposer.
func (n *Node) lead(ctx context.Context) {
	n.replica.Proposer.Hold()
	term := n.Term()
	n.preference.yielded.Store(false)
	defer n.coolDownAfterShortTerm(time.Now())
	var wg sync.WaitGroup
	defer wg.Wait()
	// Start this task before the clock check below. If cluster time has to jump and the seal device
	// is broken, the clock check blocks. Only this task can then transfer leadership.
	wg.Go(func() { n.runSealTransferTask(ctx) })
	if err := n.waitForBarrier(ctx); err != nil {
		n.log.Info("the term ended before it began", "term", term.Number(), "error", err)
		return
	}
	n.begun.Store(term.Number())
	n.replica.Leaders.Signal()
	n.recovery.Commit(ctx, term)
	clockTask := clock.NewTask(n.clock, n.replica.Proposer, term, func(to string) {
		n.membership.Leadership.TryTransfer(ctx, membership.ReasonClockSkew, to)
	})
	if err := clockTask.Open(ctx); err != nil {
		return
	}
	n.log.Info("leads", "term", term.Number(), "sealed", n.keys.Sealed())
	// Start the clock task before the other tasks, because the proposer may hold their records
	// until the clock has been checked.
	wg.Go(func() { clockTask.Run(ctx) })
	wg.Go(func() { n.membership.RunHealthTask(ctx) })
	wg.Go(func() { n.membership.RunReconcileTask(ctx, term) })
	wg.Go(func() { n.keys.RunReshareTask(ctx, term) })
	wg.Go(func() { n.keys.RunRotationTask(ctx, term) })
	wg.Go(func() { n.checkpoints.RunLeaderTask(ctx, term) })
	wg.Go(func() { n.runLevelTask(ctx, term) })
	wg.Go(func() { n.runSealedLeaderTask(ctx) })
	wg.Go(func() { n.runWebLeaderTask(ctx) })
	wg.Go(func() { n.runPreferredLeaderTask(ctx, term) })
	for _, task := range n.tasks {
		n.replica.Background.Go(func() { task(ctx, n, term) })
	}
}

// waitForBarrier waits until this leader has applied all earlier entries. It retries if Raft
// rejects the barrier because a leadership transfer is in progress. Without the retry, a failed
// transfer would leave this node as a leader that never accepts records.
func (n *Node) waitForBarrier(ctx context.Context) error {
	for {
		err := replica.AwaitFuture(ctx, n.replica.Raft.Barrier(0))
		if !errors.Is(err, raft.ErrLeadershipTransferInProgress) || !replica.Pause(ctx, 10*time.Millisecond) {
			return err
		}
	}
}

// Term returns a Term for the current Raft term.
func (n *Node) Term() *Term { return replica.NewTerm(n, n.replica.Raft.CurrentTerm(), n.cfg.Clock) }

// runSealedLeaderTask transfers leadership while this leader is sealed and an unsealed voter is
// reachable. A leader that can unseal itself gets two seconds to do so.
func (n *Node) runSealedLeaderTask(ctx context.Context) {
	const pause, patience = 500 * time.Millisecond, 2 * time.Second
	var since time.Time
	for range replica.Every(ctx, pause) {
		if !n.keys.Sealed() || !n.Initialized() {
			since = time.Time{}
			continue
		}
		if since.IsZero() {
			since = time.Now()
		}
		if n.keys.CanUnseal() && time.Since(since) < patience {
			continue
		}
		if found := n.membership.Leadership.Candidates(ctx); len(found) > 0 && !found[0].Sealed {
			n.membership.Leadership.TryTransfer(ctx, "this leader is sealed", found[0].ID)
		}
	}
}

// Leading reports whether this node is the leader and accepts records. That requires that it has
// applied all entries of earlier terms, and that a majority has confirmed its clock.
func (n *Node) Leading() bool { return n.IsLeader() && n.replica.Proposer.Accepting() }

// TermBegun reports whether this node believes that it is the leader and has applied all entries of
// earlier terms. Until then, its state may lack recent writes, such as a newly issued token.
// LeaderChanged signals when the result becomes true.
func (n *Node) TermBegun() bool {
	return n.IsLeader() && n.begun.Load() == n.replica.Raft.CurrentTerm()
}

// OverrideTimeouts sets Raft's timeouts to d, for tests. If d is 0, it restores the profile's.
func (n *Node) OverrideTimeouts(d time.Duration) error { return n.replica.OverrideTimeouts(d) }

// VerifyLeader confirms with a majority that this node still leads, and returns *NotLeaderError if
// not. It costs one round of heartbeats.
func (n *Node) VerifyLeader(ctx context.Context) error {
	err := replica.AwaitFuture(ctx, n.replica.Raft.VerifyLeader())
	if err == nil || ctx.Err() != nil {
		return err
	}
	leader := n.replica.Leader()
	if leader.ID == n.cfg.ID {
		leader = LeaderInfo{} // this node does not know the new leader yet
	}
	return &NotLeaderError{Leader: leader}
}

// Leader returns the leader, as far as this node knows.
func (n *Node) Leader() (LeaderInfo, bool) {
	info := n.replica.Leader()
	return info, info.ID != ""
}

// ProxyTarget returns the ID of the leader to which this follower can proxy client connections. The
// ID is "" if no leader is known, or if this node is the leader.
//
// Normally `port` is empty, and the caller connects to the leader's peer port. An unapproved or
// quarantined node cannot use the peer port. For such a node, `port` is the leader's client
// address.
func (n *Node) ProxyTarget() (leader, port string) {
	info := n.replica.Leader()
	if info.ID == n.cfg.ID {
		return "", ""
	}
	self, _ := n.store.Member(n.cfg.ID)
	switch {
	case info.ID != "" && replica.IsTrusted(self):
		return info.ID, ""
	case info.ClientAddr != "":
		return info.ID, info.ClientAddr
	}
	return "", ""
}

// LeaderChanged returns a channel that is closed when the leader changes or is lost, and when
// TermBegun becomes true. To avoid missing a change, get the channel before calling Leader or
// TermBegun.
func (n *Node) LeaderChanged() <-chan struct{} { return n.replica.Leaders.Next() }

// TransferLeadership transfers leadership to the voter `to`, or to the best candidate if `to` is
// empty. It returns nil once the successor leads. Requests that arrive meanwhile wait, and are then
// redirected to the successor. The error is *NotLeaderError, ErrUnknownMember or
// ErrLeadershipTransfer. After an error, this node usually still leads. Call Leader to find out.
//
// A manual transfer overrides Config.PreferredLeader, so that leadership does not move straight
// back. If `to` is set, the new leader does not hand over to a preferred leader for its whole term.
// If `to` is empty, the old leader stops being a preferred leader until it restarts or leads again.
func (n *Node) TransferLeadership(ctx context.Context, to string) error {
	if err := n.membership.Leadership.Transfer(ctx, membership.ReasonRequested, to); err != nil {
		return err
	}
	n.overridePreference(to)
	return nil
}

// LeaderPosition returns the leader's applied index, from which this node can compute its
// replication lag.
func (n *Node) LeaderPosition(ctx context.Context) (uint64, error) {
	leader := n.replica.Leader().ID
	switch leader {
	case "":
		return 0, &NotLeaderError{}
	case n.cfg.ID:
		return n.store.Position().Index, nil
	}
	reply, err := n.peers.Client(leader).Status(ctx, &peerpb.StatusRequest{Brief: true})
	if err != nil {
		return 0, replica.FromStatusError(err)
	}
	return reply.Applied, nil
}
