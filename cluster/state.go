package cluster

import (
	"slices"
	"time"

	"github.com/hizo/hizo/fsm"
)

// minFollowInterval is the minimum time between two runs of an onStateChange callback. Without it,
// a busy node would run the callback for thousands of log entries per second.
const minFollowInterval = 10 * time.Millisecond

// followState watches the replicated state. It keeps the peer directory up to date, and reacts when
// the cluster is sealed or the root key is rotated. It never waits for the HSM, because removed
// members must be disconnected and keys wiped even while the HSM hangs.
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

// followFiles watches the replicated state and updates the node's local files, which requires HSM
// calls. It destroys this node's obsolete Shamir shares, and saves the list of verified members.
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

// onStateChange calls step once at the start, and again whenever fsm.Store.Notable signals a
// change, until the node closes.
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
	// include the count, because removing a member does not raise any member's Changed index
	return newest<<16 | uint64(len(list))
}
