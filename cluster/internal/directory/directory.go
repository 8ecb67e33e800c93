// Package directory maps the members of a cluster to their keys and addresses.
package directory

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// Peer is the transport's view of a member. Key is the SHA-256 of the member's PKIX public key.
// Peer is an alias of an unnamed struct type, so that the cluster and transport packages can share
// it without importing each other.
type Peer = struct {
	ID, Addr string
	Key      [32]byte
	Raft     bool // whether the peer may open Raft streams, which let it write to this node's log
	// Clients is true if the peer may proxy client connections to this node and report the clients'
	// addresses.
	Clients bool
}

// Directory maps members to their keys and addresses. The transport consults it on every accept and
// dial. The transport starts before the node, so a Directory is created empty and the node fills it
// later.
type Directory struct {
	current   atomic.Pointer[index]
	overrides sync.Map // member ID to addrOverride
}

// addrOverride holds a member's new address (`addr`). It applies only while the replicated state
// still lists the old address (`replaces`).
type addrOverride struct{ replaces, addr string }

type index struct {
	byID  map[string]Peer
	byKey map[[32]byte]Peer
}

// New returns an empty Directory.
func New() *Directory {
	d := &Directory{}
	d.Set(nil)
	return d
}

// Peer returns the member with the given ID.
func (d *Directory) Peer(id string) (Peer, bool) {
	p, ok := d.current.Load().byID[id]
	if m, moved := d.overrides.Load(id); moved && m.(addrOverride).replaces == p.Addr {
		p.Addr = m.(addrOverride).addr
	}
	return p, ok
}

// SetAddr records the address at which a member was found, and reports whether that changed
// anything.
func (d *Directory) SetAddr(id, addr string) bool {
	p, ok := d.current.Load().byID[id]
	if !ok {
		return false
	}
	if addr == p.Addr {
		_, had := d.overrides.LoadAndDelete(id)
		return had
	}
	was, had := d.overrides.Swap(id, addrOverride{replaces: p.Addr, addr: addr})
	return !had || was != addrOverride{replaces: p.Addr, addr: addr}
}

// ByKey returns the member with the given key fingerprint.
func (d *Directory) ByKey(key [32]byte) (Peer, bool) {
	p, ok := d.current.Load().byKey[key]
	return p, ok
}

// IDs returns the members' IDs, sorted.
func (d *Directory) IDs() []string { return slices.Sorted(maps.Keys(d.current.Load().byID)) }

// Set replaces the list of members. It returns the IDs of the members that were removed, changed
// their key, or lost a permission.
func (d *Directory) Set(peers []Peer) (gone []string) {
	next := &index{byID: make(map[string]Peer, len(peers)), byKey: make(map[[32]byte]Peer, len(peers))}
	for _, p := range peers {
		next.byID[p.ID] = p
		next.byKey[p.Key] = p
	}
	if old := d.current.Swap(next); old != nil {
		for id, p := range old.byID {
			if again, ok := next.byID[id]; !ok || again.Key != p.Key || p.Raft && !again.Raft ||
				p.Clients && !again.Clients {
				gone = append(gone, id)
			}
		}
	}
	slices.Sort(gone)
	return gone
}
