package transport

import (
	"errors"

	"github.com/hashicorp/memberlist"
)

// delegate implements the callbacks of the memberlist library. The library holds a lock during most
// callbacks, so they must not call back into the library.
type delegate struct{ g *Gossip }

var errNotAdmitted = errors.New("no member by that name")

// NotifyAlive keeps nodes that are not cluster members out of memberlist's node list. The local
// node is always accepted, because memberlist requires that.
func (d delegate) NotifyAlive(n *memberlist.Node) error {
	if n.Name == d.g.cfg.ID || d.g.cfg.Admit(n.Name) {
		return nil
	}
	return errNotAdmitted
}

// NotifyMerge accepts another node's member list if the list contains at least one known cluster
// member. It does not require all entries to be known, because this node may not have learned about
// new members yet.
func (d delegate) NotifyMerge(nodes []*memberlist.Node) error {
	for _, n := range nodes {
		if d.NotifyAlive(n) == nil {
			return nil
		}
	}
	return errNotAdmitted
}

func (d delegate) NotifyConflict(existing, other *memberlist.Node) {
	d.g.log.Warn("two nodes use one name in gossip: the address that gossip shows for it may be wrong until one of them stops",
		"name", existing.Name, "known", existing.Address(), "other", other.Address())
}

func (d delegate) NotifyJoin(n *memberlist.Node)   { d.record(n, true) }
func (d delegate) NotifyUpdate(n *memberlist.Node) { d.record(n, true) }
func (d delegate) NotifyLeave(n *memberlist.Node)  { d.record(n, false) }

func (d delegate) record(n *memberlist.Node, alive bool) {
	d.g.mu.Lock()
	defer d.g.mu.Unlock()
	if alive && n.Name != d.g.cfg.ID {
		d.g.alive[n.Name], _ = decodeMeta(n.Meta)
	} else {
		delete(d.g.alive, n.Name)
	}
}

// NodeMeta returns the metadata that this node advertises. The metadata never exceeds memberlist's
// size limit.
func (d delegate) NodeMeta(int) []byte { return d.g.meta }

// The remaining callbacks do nothing, because Gossip does not use memberlist's user messages or
// user state.
func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}
