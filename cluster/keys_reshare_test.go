package cluster_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
)

// If a leader does not finish a reshare, the next leader aborts it. The previous shares stay
// current, and the files and HSM keys of the aborted shares are deleted.
func TestUnfinishedDealIsAborted(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	leader := c.Leader()
	before, _ := leader.Store().Cluster()
	number, err := leader.ProposeDeal(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c.Kill(leader)
	c.Await("the next leader to abort it", func() bool {
		cl, _ := c.Leader().Store().Cluster()
		_, there := c.Leader().Store().Deal(number)
		return cl.PendingDeal == 0 && !there
	})
	if cl, _ := c.Leader().Store().Cluster(); cl.Deal != before.Deal {
		t.Errorf("node deal %d, was %d", cl.Deal, before.Deal)
	}
	c.Restart(leader)
	c.AwaitReady()
	c.Await("the leftover share to be destroyed", func() bool {
		held, err := leader.HeldDeals()
		if err != nil {
			t.Fatal(err)
		}
		return !slices.Contains(held, number)
	})
	c.Await("its HSM key to be destroyed", func() bool {
		keys, err := leader.Seal.Keys(t.Context())
		return err == nil && len(keys) == 2 // the node's own key and the key of one share
	})
}

// When a voter is added, all members get new shares and the old ones are destroyed. A node that was
// down gets its share when it is back.
func TestGrow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	old, _ := c.Leader().Store().Cluster()
	for range 2 {
		n := c.Add()
		c.Join(n)
		c.Approve(n.ID)
	}
	c.AwaitReady()
	c.Await("older share keys to be destroyed everywhere", func() bool {
		cl, _ := c.Leader().Store().Cluster()
		for _, n := range c.Nodes {
			held, err := n.HeldDeals()
			if err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(held, []uint64{cl.Deal}) {
				return false
			}
		}
		return cl.Deal > old.Deal
	})
	if s := c.Leader().Status(); s.Threshold != 3 || len(s.Members) != 5 {
		t.Errorf("threshold %d of %d", s.Threshold, len(s.Members))
	}
}

func TestDevelopmentNode(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{Nodes: 1, Development: true})
	c.Init()
	c.AwaitReady()
	c.Restart(c.Nodes[0])
	c.AwaitReady()
	if !c.Nodes[0].Status().Development {
		t.Error("a development cluster is not marked")
	}
}

// A member that has lost its Shamir share gets a new one through a reshare. Otherwise one more loss
// could leave too few shares to unseal. The HSM key of the lost share is kept until the reshare,
// because the share file may be missing only because its disk is not mounted.
func TestLostShareIsDealtAgain_Slow(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(t *testing.T, c *clustertest.Cluster, n *clustertest.Node){
		"file of a member": func(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
			c.Kill(n)
			if err := os.RemoveAll(filepath.Join(n.Dir, "data", "shares")); err != nil {
				t.Fatal(err)
			}
			c.Restart(n)
			if keys, err := n.Seal.Keys(t.Context()); err != nil || len(keys) < 2 {
				t.Errorf("the start without a folder destroyed HSM keys: %v, %v", keys, err)
			}
		},
		"HSM key of a member": func(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
			c.Kill(n)
			c.Restart(n)
			destroyShareKeys(t, n)
		},
		"file of the leader": func(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
			if err := os.RemoveAll(filepath.Join(c.Leader().Dir, "data", "shares")); err != nil {
				t.Fatal(err)
			}
			if err := os.Mkdir(filepath.Join(c.Leader().Dir, "data", "shares"), 0o700); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.Start(t, clustertest.Options{})
			leader, n := c.Leader(), c.Nodes[2]
			if n == leader {
				n = c.Nodes[1]
			}
			before, _ := leader.Store().Cluster()
			lose(t, c, n)
			c.Await("a new deal that everybody has proven, and no keys but its own", func() bool {
				cl, _ := c.Leader().Store().Cluster()
				deal, ok := c.Leader().Store().Deal(cl.Deal)
				if !ok || cl.Deal == before.Deal || len(deal.Provers) != 3 {
					return false
				}
				for _, n := range c.Nodes {
					held, err := n.HeldDeals()
					keys, keysErr := n.Seal.Keys(t.Context())
					if err != nil || keysErr != nil || !slices.Equal(held, []uint64{cl.Deal}) || len(keys) != 2 {
						return false
					}
				}
				return true
			})
		})
	}
}

func destroyShareKeys(t *testing.T, n *clustertest.Node) {
	t.Helper()
	keys, err := n.Seal.Keys(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range keys {
		if h != seal.Local {
			if err := n.Seal.DestroyKey(t.Context(), h); err != nil {
				t.Fatal(err)
			}
		}
	}
}
