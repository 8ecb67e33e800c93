package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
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
		case up = <-n.notify:
		case <-n.ctx.Done():
			return
		}
	drain:
		for {
			select {
			case up = <-n.notify:
			default:
				break drain
			}
		}
		end(errNewTerm)
		end = func(error) {}
		if !up {
			n.proposer.closeWith(errNotLeading)
			n.log.Info("does not lead any more")
			continue
		}
		ctx, cancel := context.WithCancelCause(n.ctx)
		var wg sync.WaitGroup
		wg.Go(func() { n.lead(ctx) })
		end = func(why error) {
			if why == errNewTerm {
				why = errTermOver
			}
			cancel(why)
			n.proposer.closeWith(errNotLeading)
			wg.Wait()
		}
	}
}

// lead is one term, from the notification to the end of all duties. Raft notifies before the term's first entry commits. The
// state has everything that earlier terms committed only after a Barrier, and records that arrive before wait in the proposer.
func (n *Node) lead(ctx context.Context) {
	n.proposer.hold()
	term := n.Term()
	n.preference.yielded.Store(false)
	defer n.restAfterShortTerm(time.Now())
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { n.healthDuty(ctx) }) // first, because a dead seal signs no clock reading, and the term would never open
	if err := await(ctx, n.raft.Barrier(0)); err != nil {
		n.log.Info("the term ended before it began", "term", term.number, "error", err)
		return
	}
	n.begun.Store(term.number)
	n.leaders.tell()
	n.recordRecovery(ctx, term)
	clock := newClockDuty(n.clock, n.proposer, term, func(to string) { n.handover.try(ctx, whyClock, to) })
	if err := clock.open(ctx); err != nil {
		return
	}
	n.log.Info("leads", "term", term.number, "sealed", n.keys.sealed())
	wg.Go(func() { clock.run(ctx) }) // before anything is proposed, because the proposer may hold a record until the clock is checked
	wg.Go(func() { n.roster.censusDuty(ctx) })
	wg.Go(func() { n.roster.memberDuty(ctx, term) })
	wg.Go(func() { n.keys.dealDuty(ctx, term) })
	wg.Go(func() { n.keys.renewDuty(ctx, term) })
	wg.Go(func() { n.checkpoints.duty(ctx, term) })
	wg.Go(func() { n.levelDuty(ctx, term) })
	wg.Go(func() { n.sealedDuty(ctx) })
	wg.Go(func() { n.returnDuty(ctx, term) })
	for _, duty := range n.duties {
		n.wg.Go(func() { duty(ctx, n, term) })
	}
}

// Term returns the tools for the leader's own work in the present term.
func (n *Node) Term() *Term { return NewTerm(n, n.raft.CurrentTerm(), n.cfg.Clock) }

// sealedDuty hands leadership over while this leader is sealed and an unsealed voter answers. A leader that may unseal by
// itself gets two seconds to do so.
func (n *Node) sealedDuty(ctx context.Context) {
	const pause, patience = 500 * time.Millisecond, 2 * time.Second
	var since time.Time
	for range Every(ctx, pause) {
		if !n.keys.sealed() || !n.Initialised() {
			since = time.Time{}
			continue
		}
		if since.IsZero() {
			since = time.Now()
		}
		if _, possible := n.keys.unsealProspect(); possible && time.Since(since) < patience {
			continue
		}
		if found := n.handover.candidates(ctx); len(found) > 0 && !found[0].sealed {
			n.handover.try(ctx, "this leader is sealed", found[0].id)
		}
	}
}

// Leading says whether this node leads and takes records: its term has begun and its clock is confirmed.
func (n *Node) Leading() bool { return n.IsLeader() && n.proposer.accepts() }

// TermBegun says whether this node believes that it leads, and has applied everything that earlier terms have committed. Before
// that its state may lack a token that was just given out. LeaderChanged signals this too.
func (n *Node) TermBegun() bool { return n.IsLeader() && n.begun.Load() == n.raft.CurrentTerm() }

// VerifyLeader asks a majority whether this node still leads, and returns a *NotLeaderError if not. It takes a heartbeat.
func (n *Node) VerifyLeader(ctx context.Context) error {
	err := await(ctx, n.raft.VerifyLeader())
	if err == nil || ctx.Err() != nil {
		return err
	}
	leader := n.leaderInfo()
	if leader.ID == n.cfg.ID {
		leader = LeaderInfo{} // this node does not know the new leader yet
	}
	return &NotLeaderError{Leader: leader}
}

// Leader returns the leader, as far as this node knows.
func (n *Node) Leader() (LeaderInfo, bool) {
	info := n.leaderInfo()
	return info, info.ID != ""
}

// ProxyTarget says to which node a follower may pass on the connections of its clients: the leader, or "" if there is none beside
// this node. port is the leader's address for clients. It is set if the leader does not take them at its peer port, because this
// node is not approved.
func (n *Node) ProxyTarget() (leader, port string) {
	info := n.leaderInfo()
	if info.ID == n.cfg.ID {
		return "", ""
	}
	self, _ := n.store.Member(n.cfg.ID)
	switch {
	case info.ID != "" && trusted(self):
		return info.ID, ""
	case info.ClientAddr != "":
		return info.ID, info.ClientAddr
	}
	return "", ""
}

// leaderWatch signals changes of leadership.
type leaderWatch struct {
	mu       sync.Mutex // guards changed
	changed  chan struct{}
	observer *raft.Observer
	done     chan struct{}
}

func (w *leaderWatch) follow(r *raft.Raft, changes prometheus.Counter) {
	seen := make(chan raft.Observation, 16)
	w.changed, w.done = make(chan struct{}), make(chan struct{})
	// Not blocking: while the channel is full, another signal follows anyway.
	w.observer = raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.RegisterObserver(w.observer)
	go func() {
		for {
			select {
			case <-seen:
				changes.Inc()
			case <-w.done:
				return
			}
			w.tell()
		}
	}()
}

func (w *leaderWatch) tell() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *leaderWatch) stop(r *raft.Raft) {
	r.DeregisterObserver(w.observer)
	close(w.done)
}

// next returns a channel that is closed with the next signal.
func (w *leaderWatch) next() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

// LeaderChanged returns a channel. It is closed when this node learns that another node leads, or that none does, and when this
// node's own term has begun. Take the channel before you ask Leader or TermBegun.
func (n *Node) LeaderChanged() <-chan struct{} { return n.leaders.next() }
