package replica

import (
	"io"

	"github.com/hashicorp/raft"
)

// A follower's snapshot can be newer than its leader's, and after lost responses or failed appends
// the leader can underestimate the follower's progress. hashicorp/raft then rejects appends whose
// previous entry has been compacted, and reinstalls the leader's older snapshot in a loop until the
// leader takes a new one.
//
// Entries in a snapshot are committed, so every later leader has them too (Leader Completeness:
// Ongaro and Ousterhout, figure 3). The follower can therefore acknowledge them without comparing.
// Raft still sees each request, and rejects a leader of an earlier term.

// trimToSnapshot returns req without the entries covered by the local snapshot. It does not modify
// req.
func (g *AppendGuard) trimToSnapshot(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	index, term := g.snapshot()
	if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; heartbeat || req.PrevLogEntry >= index {
		return req
	}
	rest := *req
	rest.PrevLogEntry, rest.PrevLogTerm, rest.Entries = index, term, nil
	if known := index - req.PrevLogEntry; known <= uint64(len(req.Entries)) {
		rest.PrevLogTerm, rest.Entries = req.Entries[known-1].Term, req.Entries[known:]
	}
	return &rest
}

// skipOlderSnapshot returns rpc unless its snapshot is older than the local one. In that case it
// returns an empty AppendEntries request, and relays Raft's response to it as the response to rpc.
func (g *AppendGuard) skipOlderSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest) raft.RPC {
	index, term := g.snapshot()
	if req.LastLogIndex >= index || req.LastLogTerm > term {
		return rpc
	}
	response := make(chan raft.RPCResponse, 1)
	go func() {
		_, _ = io.Copy(io.Discard, rpc.Reader) // after an error the stream is broken anyway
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
