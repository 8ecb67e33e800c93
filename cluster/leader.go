package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/clock"
	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
)

var (
	errTermOver = errors.New("this node does not lead any more")
	errNewTerm  = errors.New("a new term has begun")
)

// followLeadership starts a term's duties and ends them. Of Raft's notifications the newest counts. Two `true`s in a row mean
// that this node has lost and regained leadership.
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

// lead is one term, from the notification to the end of all duties. Raft notifies before the term's first entry commits. The
// state has everything that earlier terms committed only after a Barrier, and records that arrive before wait in the proposer.
func (n *Node) lead(ctx context.Context) {
	n.replica.Proposer.Hold()
	term := n.Term()
	n.preference.yielded.Store(false)
	defer n.coolDownAfterShortTerm(time.Now())
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { n.runSealHealthTask(ctx) }) // first, because a dead seal signs no clock reading, and the term would never open
	if err := replica.AwaitFuture(ctx, n.replica.Raft.Barrier(0)); err != nil {
		n.log.Info("the term ended before it began", "term", term.Number(), "error", err)
		return
	}
	n.begun.Store(term.Number())
	n.replica.Leaders.Signal()
	n.recovery.Commit(ctx, term)
	clockTask := clock.NewTask(n.clock, n.replica.Proposer, term, func(to string) { n.membership.Leadership.TryTransfer(ctx, membership.ReasonClockSkew, to) })
	if err := clockTask.Open(ctx); err != nil {
		return
	}
	n.log.Info("leads", "term", term.Number(), "sealed", n.keys.Sealed())
	wg.Go(func() { clockTask.Run(ctx) }) // before anything is proposed, because the proposer may hold a record until the clock is checked
	wg.Go(func() { n.membership.RunHealthTask(ctx) })
	wg.Go(func() { n.membership.RunReconcileTask(ctx, term) })
	wg.Go(func() { n.keys.RunReshareTask(ctx, term) })
	wg.Go(func() { n.keys.RunRotationTask(ctx, term) })
	wg.Go(func() { n.checkpoints.RunLeaderTask(ctx, term) })
	wg.Go(func() { n.runLevelTask(ctx, term) })
	wg.Go(func() { n.runSealedLeaderTask(ctx) })
	wg.Go(func() { n.runPreferredLeaderTask(ctx, term) })
	for _, task := range n.tasks {
		n.replica.Background.Go(func() { task(ctx, n, term) })
	}
}

// Term returns the tools for the leader's own work in the present term.
func (n *Node) Term() *Term { return replica.NewTerm(n, n.replica.Raft.CurrentTerm(), n.cfg.Clock) }

// runSealedLeaderTask hands leadership over while this leader is sealed and an unsealed voter answers. A leader that may unseal by
// itself gets two seconds to do so.
func (n *Node) runSealedLeaderTask(ctx context.Context) {
	const pause, patience = 500 * time.Millisecond, 2 * time.Second
	var since time.Time
	for range replica.Every(ctx, pause) {
		if !n.keys.Sealed() || !n.Initialised() {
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

// Leading says whether this node leads and takes records: its term has begun and its clock is confirmed.
func (n *Node) Leading() bool { return n.IsLeader() && n.replica.Proposer.Accepting() }

// TermBegun says whether this node believes that it leads, and has applied everything that earlier terms have committed. Before
// that its state may lack a token that was just given out. LeaderChanged signals this too.
func (n *Node) TermBegun() bool {
	return n.IsLeader() && n.begun.Load() == n.replica.Raft.CurrentTerm()
}

// VerifyLeader asks a majority whether this node still leads, and returns a *NotLeaderError if not. It takes a heartbeat.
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

// ProxyTarget says to which node a follower may pass on the connections of its clients: the leader, or "" if there is none beside
// this node. port is the leader's address for clients. It is set if the leader does not take them at its peer port, because this
// node is not approved.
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

// LeaderChanged returns a channel. It is closed when this node learns that another node leads, or that none does, and when this
// node's own term has begun. Take the channel before you ask Leader or TermBegun.
func (n *Node) LeaderChanged() <-chan struct{} { return n.replica.Leaders.Next() }

// TransferLeadership hands leadership to another voter, or to the best one if to is empty. It returns nil once the successor
// leads. Requests that arrive meanwhile wait, and are then sent to the successor. The error is *NotLeaderError if this node
// does not lead, ErrUnknownMember, or ErrHandOver. After an error this node usually still leads. Ask Leader to be sure.
//
// This overrules Config.PreferredLeader. A successor that is named keeps leadership for its term. Without a name, this node is
// not preferred until it restarts or leads again.
func (n *Node) TransferLeadership(ctx context.Context, to string) error {
	if err := n.membership.Leadership.Transfer(ctx, "asked for", to); err != nil {
		return err
	}
	n.overridePreference(to)
	return nil
}

// LeaderPosition asks the leader for the index that its state has reached, so that this node can tell whether it is behind.
// Raft's commit index does not tell it, because a follower that lacks entries does not learn the newest one.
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
