package replica

import (
	"sync"

	"github.com/hashicorp/raft"
)

// RaftTransport is what Raft uses of its transport.
type RaftTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// maxAppendBytes ends an append behind the entry that reaches it, so that a node behind a slow link confirms something before
// the request times out. A larger entry goes alone, and gets more time (package transport, pooled.go).
const maxAppendBytes = 256 << 10

// AppendGuard is the transport that Raft's appends go through. It bounds their size, and it never lets a follower apply an
// entry that was not committed.
//
// A follower may commit only entries that the leader's append vouches for: the previous entry, which the follower has compared,
// and the new ones behind it. hashicorp/raft 1.7.3 and 1.8.0 (raft.go, appendEntries) commit up to the end of the follower's
// own log instead. If that log still ends in an entry of a deposed leader, the follower applies this entry and its state
// differs from the others for good. The guard therefore lowers LeaderCommitIndex to the last entry that the request vouches for
// (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 2, AppendEntries, step 5). It does so
// where this node sends, and also where it receives, so that its own state does not depend on the sender.
type AppendGuard struct {
	RaftTransport
	snapshot func() (index, term uint64) // this node's newest; see appendguard_snapshot.go
	received chan raft.RPC
	closing  sync.Once
	closed   chan struct{}
	relayed  sync.WaitGroup
}

func NewAppendGuard(rpc RaftTransport, snapshot func() (index, term uint64)) *AppendGuard {
	g := &AppendGuard{RaftTransport: rpc, snapshot: snapshot, received: make(chan raft.RPC), closed: make(chan struct{})}
	g.relayed.Go(g.relay)
	return g
}

// clampCommitIndex returns req with LeaderCommitIndex lowered to the last entry that req vouches for. It does not change req.
func clampCommitIndex(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	last := req.PrevLogEntry + uint64(len(req.Entries))
	if req.LeaderCommitIndex <= last {
		return req
	}
	lowered := *req
	lowered.LeaderCommitIndex = last
	return &lowered
}

// limitEntries returns the entries that one append carries: at least one, and no more behind maxAppendBytes.
func limitEntries(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		if size += len(e.Data); size > maxAppendBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

// AppendEntries sends args with a commit index that a follower of any build may use. It removes entries that do not fit from
// args. Raft sends them with the next request, because it counts only those left in args as sent (replication.go,
// updateLastAppended).
func (g *AppendGuard) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	args.Entries = limitEntries(args.Entries)
	args = new(*args) // Raft reuses args, and a transport in memory may still read the request after its time-out
	return g.RaftTransport.AppendEntries(id, to, clampCommitIndex(args), resp)
}

// AppendEntriesPipeline refuses: a pipeline would bypass AppendEntries.
func (g *AppendGuard) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// Consumer returns the requests of other nodes, with commit indexes that this node may use.
func (g *AppendGuard) Consumer() <-chan raft.RPC { return g.received }

// relay ends with Close. The transport below answers a request that it holds by then with an error or a time-out.
func (g *AppendGuard) relay() {
	for {
		select {
		case rpc := <-g.RaftTransport.Consumer():
			switch req := rpc.Command.(type) {
			case *raft.AppendEntriesRequest:
				rpc.Command = g.trimToSnapshot(clampCommitIndex(req))
			case *raft.InstallSnapshotRequest:
				rpc = g.skipOlderSnapshot(rpc, req)
			}
			select {
			case g.received <- rpc:
			case <-g.closed:
				return
			}
		case <-g.closed:
			return
		}
	}
}

// Close also closes the transport that this one wraps.
func (g *AppendGuard) Close() error {
	g.closing.Do(func() { close(g.closed) })
	g.relayed.Wait()
	return g.RaftTransport.Close()
}
