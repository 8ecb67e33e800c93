package cluster

import (
	"slices"
	"time"

	"github.com/hizo/hizo/fsm"
)

// minFollowInterval is the shortest time between two looks at the state: under load, entries apply by the thousand.
const minFollowInterval = 10 * time.Millisecond

// followState has this node follow its state: which nodes transport lets in, the seal flag, and a new root key. It never waits
// for the HSM: while one hangs, removed members must still be cut off and keys dropped.
func (n *Node) followState() {
	var members, cluster uint64
	var voters []string
	seeded := n.membership.UsesSeeds()
	n.onStateChange(func() {
		if c := n.store.Index(fsm.ObjCluster); c != cluster {
			cluster = c
			n.keys.HandleClusterChange()
		}
		if m, v, s := membersIndex(n.store), n.replica.Voters(), n.membership.UsesSeeds(); m != members || !slices.Equal(v, voters) || s != seeded {
			members, voters, seeded = m, v, s
			n.membership.RefreshDirectory()
		}
	})
}

// followFiles keeps the files that need the HSM as the state says: it destroys shares of deals that are over, and writes down
// the members whose MACs are right.
func (n *Node) followFiles() {
	var members, cluster uint64
	n.onStateChange(func() {
		if c := n.store.Index(fsm.ObjCluster); c != cluster {
			cluster = c
			n.keys.RetireShares()
		}
		if m := membersIndex(n.store); m != members {
			members = m
			n.keys.SyncVerifiedMembers()
		}
	})
}

// onStateChange calls step now and after each notable change of the state, until the node closes.
func (n *Node) onStateChange(step func()) {
	tick := time.NewTicker(minFollowInterval)
	defer tick.Stop()
	for {
		changed := n.store.Notable()
		step()
		select {
		case <-changed:
		case <-n.replica.Ctx.Done():
			return
		}
		select {
		case <-tick.C:
		case <-n.replica.Ctx.Done():
			return
		}
	}
}

// membersIndex changes whenever any member does.
func membersIndex(store *fsm.Store) (newest uint64) {
	list := store.Members()
	for _, m := range list {
		newest = max(newest, m.Changed)
	}
	return newest<<16 | uint64(len(list)) // a removal changes the number only
}
