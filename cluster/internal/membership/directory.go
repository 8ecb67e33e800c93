package membership

import (
	"crypto/sha256"
	"slices"

	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// peersOf converts members to Directory entries. Only trusted voters may open Raft streams.
func peersOf(members []fsm.Member, votes func(fsm.Member) bool) []directory.Peer {
	peers := make([]directory.Peer, len(members))
	for i, m := range members {
		peers[i] = directory.Peer{ID: m.ID, Addr: m.PeerAddr, Key: sha256.Sum256(m.Key), Raft: replica.IsTrusted(m) &&
			votes(m), Clients: replica.IsTrusted(m)}
	}
	return peers
}

// UsesSeeds reports whether this node still uses its seed list, the member list that it received
// when it joined. The node uses that list as long as its replicated state is older than the list.
func (mm *Manager) UsesSeeds() bool {
	seeds := mm.seeds.Load()
	return seeds != nil && mm.store.Position().Index < seeds.Index
}

// RefreshDirectory updates the Directory (the transport's member list) from the replicated state. A
// node that is still catching up uses the list from its join response instead. Members that lost
// access are disconnected after the update, so that they cannot reconnect.
//
// Calls are serialized, so that a slow call cannot overwrite a newer list and restore a removed
// key.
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

// mayVote reports whether a member is configured as a voter, or is still a voter in Raft's
// configuration. A demoted member stays a Raft voter until the other voters have received new
// Shamir shares.
func (mm *Manager) mayVote(m fsm.Member) bool {
	return !m.NonVoter || mm.replica.Raft != nil && slices.Contains(mm.replica.Voters(), m.ID)
}
