package membership

import (
	"crypto/sha256"
	"slices"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// peersOf lists members for the directory. Only members that vote may open Raft streams.
func peersOf(members []fsm.Member, votes func(fsm.Member) bool) []replica.Peer {
	peers := make([]replica.Peer, len(members))
	for i, m := range members {
		peers[i] = replica.Peer{ID: m.ID, Addr: m.PeerAddr, Key: sha256.Sum256(m.Key), Raft: replica.IsTrusted(m) && votes(m), Clients: replica.IsTrusted(m)}
	}
	return peers
}

// UsesSeeds says whether the answer to this node's join is newer than its state.
func (r *Manager) UsesSeeds() bool {
	seeds := r.seeds.Load()
	return seeds != nil && r.store.Position().Index < seeds.Index
}

// RefreshDirectory fills the directory from the state, or from the answer to this node's join while that is newer, and cuts the
// streams of members that are gone: the directory first, the streams second. Reading the state and setting the directory are
// one step under a lock, because a slower caller could bring a removed key back.
func (r *Manager) RefreshDirectory() {
	r.refreshing.Lock()
	defer r.refreshing.Unlock()
	peers := peersOf(r.store.Members(), r.mayVote)
	if r.UsesSeeds() {
		peers = r.seeds.Load().peers()
	}
	for _, id := range r.cfg.Directory.Set(peers) {
		r.cfg.Transport.Drop(id)
		r.peers.Drop(id)
	}
}

// mayVote says whether a member is to vote, or still does because its share is needed.
func (r *Manager) mayVote(m fsm.Member) bool {
	return !m.NonVoter || r.replica.Raft != nil && slices.Contains(r.replica.Voters(), m.ID)
}
