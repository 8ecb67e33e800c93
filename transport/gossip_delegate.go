package transport

import (
	"errors"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist's callbacks. memberlist holds its node lock during most of them,
// so they must not call memberlist.
type delegate struct{ g *Gossip }

var errNotAdmitted = errors.New("no member by that name")

// NotifyAlive keeps non-members out of the list. This node itself is always admitted, because
// memberlist needs it, and the node may not have applied its own membership yet.
func (d delegate) NotifyAlive(n *memberlist.Node) error {
	if n.Name == d.g.cfg.ID || d.g.cfg.Admit(n.Name) {
		return nil
	}
	return errNotAdmitted
}

// NotifyMerge rejects a list without any known member. A single unknown name is acceptable: this
// node may not have heard of a new member yet.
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

// NodeMeta returns the metadata that this node advertises. It is always within memberlist's limit.
func (d delegate) NodeMeta(int) []byte { return d.g.meta }

// Gossip does not use memberlist's user messages and state.
func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}
