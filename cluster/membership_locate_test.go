package cluster_test

import (
	"maps"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
)

func everyAddress(c *clustertest.Cluster) bool {
	for _, n := range c.Nodes {
		for _, other := range c.Nodes {
			if m, ok := n.Store().Member(other.ID); !ok || m.PeerAddr != other.Addr() {
				return false
			}
		}
	}
	return true
}

func everybodyUnsealed(c *clustertest.Cluster) bool {
	return !slices.ContainsFunc(c.Nodes, func(n *clustertest.Node) bool { return n.Status().Sealed })
}

// blocker occupies the nodes' old addresses, so that no other node is assigned one by chance.
func blocker(t *testing.T, c *clustertest.Cluster) {
	t.Helper()
	for _, n := range c.Nodes {
		l, err := net.Listen("tcp", n.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		n.Move()
	}
}

// All nodes restart with new addresses. They find each other through the configured seed addresses
// and unseal each other. Afterwards, the replicated state contains the new addresses.
func TestAllNodesMove_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Seeds: true})
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	blocker(t, c)
	for _, n := range c.Nodes {
		c.Restart(n)
	}
	c.Await("all to find each other, unseal and say where they are", func() bool {
		return everybodyUnsealed(c) && everyAddress(c)
	})
	c.Must(record("list"))
}

// fakeGossipNetwork is an in-memory replacement for gossip. Each node immediately sees what the
// others announce.
type fakeGossipNetwork struct {
	mu   sync.Mutex
	said map[string]string
}

type fakeGossip struct{ *fakeGossipNetwork }

func (s *fakeGossip) PeerAddrs() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	seen := map[string]string{"unknown": "127.0.0.1:1"}
	maps.Copy(seen, s.said)
	return seen
}

func (s *fakeGossip) SetKeys([][]byte) error { return nil }
func (s *fakeGossip) Join([]string) error    { return nil }
func (s *fakeGossip) Close() error           { return nil }

// Nodes that all changed their addresses find each other through gossip. A wrong address in gossip
// is harmless, because the node at that address lacks the member's key.
func TestAllNodesMoveAndGossip_Slow(t *testing.T) {
	t.Parallel()
	all := &fakeGossipNetwork{said: map[string]string{}}
	c := clustertest.Start(t, clustertest.Options{Gossip: func(config cluster.GossipConfig) (cluster.Gossip, error) {
		all.mu.Lock()
		defer all.mu.Unlock()
		all.said[config.ID] = config.PeerAddr
		return &fakeGossip{all}, nil
	}})
	c.Await("everybody to have a gossip key", func() bool {
		all.mu.Lock()
		defer all.mu.Unlock()
		return len(all.said) == 3
	})
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	blocker(t, c)
	c.Restart(c.Nodes[0])
	c.Restart(c.Nodes[1])
	all.mu.Lock()
	all.said["n3"] = c.Nodes[0].Addr() // advertise n1's address as that of n3
	all.mu.Unlock()
	c.Await("two of three to find each other", func() bool {
		for _, n := range c.Nodes[:2] {
			m1, _ := n.Store().Member("n1")
			m2, _ := n.Store().Member("n2")
			if n.Status().Sealed || m1.PeerAddr != c.Nodes[0].Addr() || m2.PeerAddr != c.Nodes[1].Addr() {
				return false
			}
		}
		return true
	})
	c.Restart(c.Nodes[2])
	c.Await("the third to be found", func() bool { return everybodyUnsealed(c) && everyAddress(c) })
}

// One node restarts with a new address, and has neither seed addresses nor gossip. It reaches the
// other nodes at their unchanged addresses, and asks them who the leader is.
func TestOneNodeMoves(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	n := c.Nodes[0]
	if n.IsLeader() {
		n = c.Nodes[1]
	}
	c.Kill(n)
	l, err := net.Listen("tcp", n.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	n.Move()
	c.Restart(n)
	c.Await("it to be found", func() bool { return everybodyUnsealed(c) && everyAddress(c) })
}
