package cluster

import (
	"crypto/sha256"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/fsm"
)

// Peer is what transport knows about a member. Key is the SHA-256 of its PKIX public key. Only approved members that are not
// quarantined may open Raft streams, because a node that does can depose leaders and write logs. Peer is an alias of an unnamed
// type, so that packages cluster and transport need not import each other.
type Peer = struct {
	ID, Addr string
	Key      [32]byte
	Raft     bool // may open Raft streams to this node
	// Clients says that the node may pass connections of clients on to this node, and say whose they are.
	Clients bool
}

// Directory says which keys belong to members. Transport asks it at every accept and dial. It is made before the node, because
// the port opens first. It is empty until the node fills it.
type Directory struct {
	now   atomic.Pointer[directory]
	moves sync.Map // id to move: members that were found at another address than the state has
}

// move is an address that counts as long as the state has the address instead.
type move struct{ instead, addr string }

type directory struct {
	byID  map[string]Peer
	byKey map[[32]byte]Peer
}

// NewDirectory makes an empty directory.
func NewDirectory() *Directory {
	d := &Directory{}
	d.set(nil)
	return d
}

// Peer finds a member by its id.
func (d *Directory) Peer(id string) (Peer, bool) {
	p, ok := d.now.Load().byID[id]
	if m, moved := d.moves.Load(id); moved && m.(move).instead == p.Addr {
		p.Addr = m.(move).addr
	}
	return p, ok
}

// move notes the address of a member that was found elsewhere, and returns whether that is news.
func (d *Directory) move(id, addr string) bool {
	p, ok := d.now.Load().byID[id]
	if !ok {
		return false
	}
	if addr == p.Addr {
		_, had := d.moves.LoadAndDelete(id)
		return had
	}
	was, had := d.moves.Swap(id, move{instead: p.Addr, addr: addr})
	return !had || was != move{instead: p.Addr, addr: addr}
}

// ByKey finds a member by its key.
func (d *Directory) ByKey(key [32]byte) (Peer, bool) {
	p, ok := d.now.Load().byKey[key]
	return p, ok
}

// IDs returns the members' ids in order.
func (d *Directory) IDs() []string { return slices.Sorted(maps.Keys(d.now.Load().byID)) }

// set replaces the members. It returns those that are gone, have another key now, or have lost a right.
func (d *Directory) set(peers []Peer) (gone []string) {
	next := &directory{byID: make(map[string]Peer, len(peers)), byKey: make(map[[32]byte]Peer, len(peers))}
	for _, p := range peers {
		next.byID[p.ID] = p
		next.byKey[p.Key] = p
	}
	if old := d.now.Swap(next); old != nil {
		for id, p := range old.byID {
			if again, ok := next.byID[id]; !ok || again.Key != p.Key || p.Raft && !again.Raft || p.Clients && !again.Clients {
				gone = append(gone, id)
			}
		}
	}
	slices.Sort(gone)
	return gone
}

// peersOf lists members for the directory. Only members that vote may open Raft streams.
func peersOf(members []fsm.Member, votes func(fsm.Member) bool) []Peer {
	peers := make([]Peer, len(members))
	for i, m := range members {
		peers[i] = Peer{ID: m.ID, Addr: m.PeerAddr, Key: sha256.Sum256(m.Key), Raft: trusted(m) && votes(m), Clients: trusted(m)}
	}
	return peers
}

// seeded says whether the answer to this node's join is newer than its state.
func (r *MembershipManager) seeded() bool {
	seeds := r.seeds.Load()
	return seeds != nil && r.store.Position().Index < seeds.Index
}

// refreshDirectory fills the directory from the state, or from the answer to this node's join while that is newer, and cuts the
// streams of members that are gone: the directory first, the streams second. Reading the state and setting the directory are
// one step under a lock, because a slower caller could bring a removed key back.
func (r *MembershipManager) refreshDirectory() {
	r.refreshing.Lock()
	defer r.refreshing.Unlock()
	peers := peersOf(r.store.Members(), r.mayVote)
	if r.seeded() {
		peers = r.seeds.Load().peers()
	}
	for _, id := range r.cfg.Directory.set(peers) {
		r.cfg.Transport.Drop(id)
		if r.peers != nil {
			r.peers.drop(id)
		}
	}
}

// mayVote says whether a member is to vote, or still does because its share is needed.
func (r *MembershipManager) mayVote(m fsm.Member) bool {
	return !m.NonVoter || r.raft != nil && slices.Contains(r.voters(), m.ID)
}
