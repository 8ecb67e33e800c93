package replica

import (
	"io"

	"github.com/hashicorp/raft"
)

// This file works around a snapshot loop in hashicorp/raft. A leader that underestimates a
// follower's progress can send entries that the follower has already compacted. The follower
// rejects the entries, so the leader sends a snapshot. If the follower already has a newer
// snapshot, both steps repeat until the leader takes a new snapshot.
//
// The fix is for the follower to acknowledge entries that its snapshot covers, without comparing
// them. Those entries are committed, so every later leader has the same ones (Leader Completeness:
// Ongaro and Ousterhout, figure 3). Raft still sees each request, and rejects a leader of an
// earlier term.

// trimToSnapshot returns req without the entries covered by the local snapshot. It does not modify
// req.
func (g *AppendGuard) trimToSnapshot(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	index, term := g.snapshot()
	if isHeartbeat(req) || req.PrevLogEntry >= index {
		return req
	}
	rest := *req
	rest.PrevLogEntry, rest.PrevLogTerm, rest.Entries = index, term, nil
	if known := index - req.PrevLogEntry; known <= uint64(len(req.Entries)) {
		rest.PrevLogTerm, rest.Entries = req.Entries[known-1].Term, req.Entries[known:]
	}
	return &rest
}

// skipOlderSnapshot keeps Raft from installing a snapshot that is older than the local snapshot. It
// replaces such an InstallSnapshot RPC with an empty AppendEntries RPC, and forwards Raft's
// response to the sender. Any other InstallSnapshot RPC is returned unchanged.
func (g *AppendGuard) skipOlderSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest) raft.RPC {
	index, term := g.snapshot()
	if req.LastLogIndex >= index || req.LastLogTerm > term {
		return rpc
	}
	response := make(chan raft.RPCResponse, 1)
	go func() {
		// discard the snapshot data; a read error is ignored, because the connection is then
		// unusable anyway
		_, _ = io.Copy(io.Discard, rpc.Reader)
		select {
		case a := <-response:
			var out raft.InstallSnapshotResponse
			if resp, ok := a.Response.(*raft.AppendEntriesResponse); ok {
				out.RPCHeader, out.Term, out.Success = resp.RPCHeader, resp.Term, resp.Success
			}
			rpc.Respond(&out, a.Error)
		case <-g.closed:
		}
	}()
	return raft.RPC{RespChan: response, Command: &raft.AppendEntriesRequest{
		RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: index, PrevLogTerm: term,
	}}
}
