package replica

import (
	"sync"

	"github.com/hashicorp/raft"
)

// RaftTransport is the set of transport interfaces that Raft uses.
type RaftTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// maxAppendBytes limits the size of an AppendEntries request, so that a follower behind a slow link
// makes progress before the request times out. A larger entry is sent alone, with a longer timeout
// (transport/pooled.go).
const maxAppendBytes = 256 << 10

// AppendGuard wraps Raft's transport. It limits the size of AppendEntries requests, and prevents a
// follower from applying an uncommitted entry.
//
// A follower may commit entries only up to the last index of an AppendEntries request, because
// later entries may not match the leader's log. hashicorp/raft 1.7.3 and 1.8.0 (raft.go,
// appendEntries) instead commit up to the end of the follower's log. The follower can then apply a
// deposed leader's entry and diverge permanently.
//
// So the guard lowers LeaderCommitIndex to the last index of the request (Ongaro and Ousterhout,
// "In Search of an Understandable Consensus Algorithm", figure 2, AppendEntries, step 5). It does
// so both when sending and when receiving, so that this node's safety does not depend on the
// sender.
type AppendGuard struct {
	RaftTransport
	// snapshot returns the position of the latest local snapshot. See appendguard_snapshot.go.
	snapshot func() (index, term uint64)
	received chan raft.RPC
	closing  sync.Once
	closed   chan struct{}
	relayed  sync.WaitGroup
}

func NewAppendGuard(rpc RaftTransport, snapshot func() (index, term uint64)) *AppendGuard {
	g := &AppendGuard{
		RaftTransport: rpc, snapshot: snapshot, received: make(chan raft.RPC), closed: make(chan struct{}),
	}
	g.relayed.Go(g.relay)
	return g
}

// clampCommitIndex returns req with LeaderCommitIndex lowered to the last index that req covers. It
// does not modify req.
func clampCommitIndex(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	last := req.PrevLogEntry + uint64(len(req.Entries))
	if req.LeaderCommitIndex <= last {
		return req
	}
	lowered := *req
	lowered.LeaderCommitIndex = last
	return &lowered
}

// limitEntries returns the longest prefix of entries within maxAppendBytes, but at least one entry.
func limitEntries(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		if size += len(e.Data); size > maxAppendBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

// AppendEntries sends the request with its commit index lowered by clampCommitIndex. To fit the
// size limit, it shortens args.Entries in place. Raft then sends the omitted entries with the next
// request (hashicorp/raft, replication.go, updateLastAppended).
func (g *AppendGuard) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	args.Entries = limitEntries(args.Entries)
	// Send a copy of the request. Raft reuses the original, and an in-memory transport may still be
	// reading the request after a timeout.
	args = new(*args)
	return g.RaftTransport.AppendEntries(id, to, clampCommitIndex(args), resp)
}

// AppendEntriesPipeline always fails, because pipelined requests would bypass the checks in
// AppendGuard.AppendEntries.
func (g *AppendGuard) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// Consumer returns the incoming requests, with their commit indexes lowered by clampCommitIndex.
func (g *AppendGuard) Consumer() <-chan raft.RPC { return g.received }

// relay passes incoming requests to the Consumer channel until Close is called. If Close interrupts
// a request, that request fails or times out in the underlying transport.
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

// Close closes the guard and the underlying transport.
func (g *AppendGuard) Close() error {
	g.closing.Do(func() { close(g.closed) })
	g.relayed.Wait()
	return g.RaftTransport.Close()
}
