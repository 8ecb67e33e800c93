package cluster

import (
	"slices"
	"time"

	"github.com/hizo/hizo/fsm"
)

// minFollowInterval is the minimum time between two reactions to state changes. Under load,
// thousands of entries are applied per second.
const minFollowInterval = 10 * time.Millisecond

// followState reacts to state changes: it updates the Directory, and handles the cluster's seal
// flag and root key rotations. It never waits for the HSM, because removed members must be
// disconnected and keys dropped even while the HSM hangs.
func (n *Node) followState() {
	var members, cluster uint64
	var voters []string
	seeded := n.membership.UsesSeeds()
	n.onStateChange(func() {
		if c := n.store.Index(fsm.ObjCluster); c != cluster {
			cluster = c
			n.keys.HandleClusterChange()
		}
		if m, v, s := membersIndex(n.store), n.replica.Voters(), n.membership.UsesSeeds(); m != members ||
			!slices.Equal(v, voters) || s != seeded {
			members, voters, seeded = m, v, s
			n.membership.RefreshDirectory()
		}
	})
}

// followFiles reacts to the state changes that need the HSM: it destroys the shares of obsolete
// deals, and saves the list of verified members.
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

// membersIndex returns a value that changes whenever a member is added, changed or removed.
func membersIndex(store *fsm.Store) (newest uint64) {
	list := store.Members()
	for _, m := range list {
		newest = max(newest, m.Changed)
	}
	return newest<<16 | uint64(len(list)) // a removal changes only the count
}
