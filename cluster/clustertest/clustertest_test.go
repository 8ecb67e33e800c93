package clustertest

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestStableLeaderIsReplacedOnlyAfterItStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let the nodes' goroutines end
		c := Start(t, Options{Network: &MemoryNetwork{}, Loopback: MemoryHost})
		c.StabilizeLeader()
		leader := c.Leader()
		follower := c.Nodes[slices.IndexFunc(c.Nodes, func(n *Node) bool { return n != leader })]
		c.Restart(follower)
		c.AwaitReady()
		c.Cut(leader)
		time.Sleep(3 * time.Second) // virtual time
		for _, n := range c.Nodes {
			if got, _ := n.Leader(); got.ID != leader.ID {
				t.Errorf("the leader of %s is %q, want %s", n.ID, got.ID, leader.ID)
			}
		}
		c.Kill(leader)
		killed := time.Now()
		if c.Leader(); time.Since(killed) > stableTimeout/2 {
			t.Errorf("the election took %v", time.Since(killed))
		}
	})
}
