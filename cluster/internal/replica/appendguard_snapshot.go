package replica

import (
	"io"

	"github.com/hashicorp/raft"
)

// A follower's snapshot may be newer than its leader's. The leader may also believe that the follower is further behind, because answers
// were lost or appends have failed. hashicorp/raft then refuses appends whose previous entry is compacted, and installs the leader's
// older snapshot again and again, until the leader makes a new one.
//
// Entries in a snapshot are committed, so each later leader has the same ones (Leader Completeness: Ongaro and Ousterhout, figure 3).
// The follower may confirm them without comparing. Raft still gets each request, and refuses a leader of an earlier term.

// trimToSnapshot returns req without the entries that this node's snapshot has. It does not change req.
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

// skipOlderSnapshot returns rpc, unless its snapshot is older than this node's. Then it returns an append without entries, and Raft's answer
// to that becomes the answer to rpc.
func (g *AppendGuard) skipOlderSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest) raft.RPC {
	index, term := g.snapshot()
	if req.LastLogIndex >= index || req.LastLogTerm > term {
		return rpc
	}
	answer := make(chan raft.RPCResponse, 1)
	go func() {
		_, _ = io.Copy(io.Discard, rpc.Reader) // after an error the stream is broken, and the answer reaches nobody
		select {
		case a := <-answer:
			var out raft.InstallSnapshotResponse
			if resp, ok := a.Response.(*raft.AppendEntriesResponse); ok {
				out.RPCHeader, out.Term, out.Success = resp.RPCHeader, resp.Term, resp.Success
			}
			rpc.Respond(&out, a.Error)
		case <-g.closed:
		}
	}()
	return raft.RPC{RespChan: answer, Command: &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: index, PrevLogTerm: term}}
}
