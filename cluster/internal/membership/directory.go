package membership

import (
	"crypto/sha256"
	"slices"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// peersOf converts members to Directory entries. Only trusted voters may open Raft streams.
func peersOf(members []fsm.Member, votes func(fsm.Member) bool) []replica.Peer {
	peers := make([]replica.Peer, len(members))
	for i, m := range members {
		peers[i] = replica.Peer{ID: m.ID, Addr: m.PeerAddr, Key: sha256.Sum256(m.Key), Raft: replica.IsTrusted(m) &&
			votes(m), Clients: replica.IsTrusted(m)}
	}
	return peers
}

// UsesSeeds reports whether the member list from this node's join response is newer than its state.
func (mm *Manager) UsesSeeds() bool {
	seeds := mm.seeds.Load()
	return seeds != nil && mm.store.Position().Index < seeds.Index
}

// RefreshDirectory updates the Directory from the state, or from the join response while that is
// newer. Only then does it close the streams of members that lost access, so that they cannot
// reconnect. The state is read and the Directory is set under one lock, because a slower caller
// could otherwise restore a removed key.
func (mm *Manager) RefreshDirectory() {
	mm.refreshing.Lock()
	defer mm.refreshing.Unlock()
	peers := peersOf(mm.store.Members(), mm.mayVote)
	if mm.UsesSeeds() {
		peers = mm.seeds.Load().peers()
	}
	for _, id := range mm.cfg.Directory.Set(peers) {
		mm.cfg.Transport.Drop(id)
		mm.peers.Drop(id)
	}
}

// mayVote reports whether a member should be a voter, or is still one because its demotion waits
// for a reshare.
func (mm *Manager) mayVote(m fsm.Member) bool {
	return !m.NonVoter || mm.replica.Raft != nil && slices.Contains(mm.replica.Voters(), m.ID)
}
