package replica

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// idleAfter is how long a follower must have been up to date before the leader starts delaying
// empty AppendEntries requests to it. idleAfter is also the maximum delay.
//
// The value must be at least Raft's election timeout. Otherwise a leadership transfer could time
// out while it waits for a delayed request.
const idleAfter = time.Second

// idleAppends reduces an idle leader's traffic by delaying empty AppendEntries requests. Raft sends
// such a request to each follower every 50 to 100 ms, only to pass on the commit index. Raising
// Raft's CommitTimeout would also reduce the traffic, but followers would learn of commits later,
// and retries would be slower.
//
// A delayed request blocks replication to its follower. So as soon as the leader has new entries,
// the request is sent with those entries added. Heartbeats are never delayed.
type idleAppends struct {
	leads func(term uint64) bool // reports whether this node is the leader of a term

	mu       sync.Mutex
	newest   []*raft.Log                // most recent batch of entries appended to the local log
	upToDate map[raft.ServerID]upToDate // followers that know that their whole log is committed
	changed  chan struct{}              // closed to wake the delayed appends; nil if there are none
}

// upToDate records that a follower has the leader's log up to `index`, and knows that all of it is
// committed. The `since` field is when the follower reached that state.
type upToDate struct {
	term, index uint64
	since       time.Time
}

// update calls the `change` function with the lock held, and then wakes the delayed requests.
func (a *idleAppends) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
	if a.changed != nil {
		close(a.changed)
		a.changed = nil
	}
}

// appended must be called whenever entries were appended to the local log.
func (a *idleAppends) appended(entries []*raft.Log) {
	if len(entries) > 0 {
		a.update(func() { a.newest = entries })
	}
}

// watch releases all delayed requests whenever the Raft state of r changes. A delayed request would
// otherwise block Raft's shutdown, and keep a deposed leader sending heartbeats.
func (a *idleAppends) watch(r *raft.Raft) {
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.RaftState); ok {
			a.update(func() { clear(a.upToDate) })
		}
		return false
	}))
}

// delay blocks for up to idleAfter if req would tell the follower nothing new. If new log entries
// arrive during the wait, delay may add them to req. Raft then treats those entries as sent
// (hashicorp/raft, replication.go, updateLastAppended).
func (a *idleAppends) delay(id raft.ServerID, req *raft.AppendEntriesRequest) {
	if len(req.Entries) > 0 || isHeartbeat(req) {
		return
	}
	var limit <-chan time.Time
	for {
		changed := a.checkIdle(id, req)
		if changed == nil {
			return
		}
		if limit == nil {
			limit = time.After(idleAfter)
		}
		select {
		case <-changed:
		case <-limit:
			return
		}
	}
}

// checkIdle decides whether the empty AppendEntries request req can be delayed. If so, it returns a
// channel that is closed when the caller should check again. If req must be sent now, checkIdle
// returns nil, and may add new log entries to req.
func (a *idleAppends) checkIdle(id raft.ServerID, req *raft.AppendEntriesRequest) <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := a.upToDate[id]
	if f.term != req.Term || f.index != req.PrevLogEntry || time.Since(f.since) < idleAfter || !a.leads(req.Term) {
		return nil
	}
	if n := len(a.newest); n > 0 && a.newest[n-1].Index > req.PrevLogEntry {
		// Add the new entries only if they belong to the request's term and directly follow the
		// follower's last entry.
		if first := a.newest[0]; first.Term == req.Term && first.Index == req.PrevLogEntry+1 {
			req.Entries = a.newest
		}
		return nil
	}
	if a.changed == nil {
		a.changed = make(chan struct{})
	}
	return a.changed
}

// sent records the outcome of an AppendEntries request. After a failure, the follower is no longer
// considered up to date, because it may have restarted and lost its commit index.
func (a *idleAppends) sent(id raft.ServerID, req *raft.AppendEntriesRequest, accepted bool) {
	if !accepted {
		a.update(func() { delete(a.upToDate, id) })
		return
	}
	last := req.PrevLogEntry + uint64(len(req.Entries))
	if isHeartbeat(req) || req.LeaderCommitIndex < last {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if f := a.upToDate[id]; f.term != req.Term || f.index != last {
		a.upToDate[id] = upToDate{term: req.Term, index: last, since: time.Now()}
	}
}

func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return req.PrevLogEntry == 0 && len(req.Entries) == 0
}

// idleTransport is a Raft transport that delays empty AppendEntries requests. See idleAppends.
type idleTransport struct {
	RaftTransport
	idle *idleAppends
}

func (t idleTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	t.idle.delay(id, args)
	err := t.RaftTransport.AppendEntries(id, to, args, resp)
	t.idle.sent(id, args, err == nil && resp.Success)
	return err
}
