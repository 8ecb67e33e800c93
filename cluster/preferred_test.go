package cluster_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
)

const returnAfter = 650 * time.Millisecond

// unhealthySeal is a seal device that can still sign, but fails its health check while `sick` is
// true.
type unhealthySeal struct {
	seal.Seal
	sick *atomic.Bool
}

func (s unhealthySeal) Healthy(ctx context.Context) error {
	if s.sick.Load() {
		return errors.New("the token is gone")
	}
	return s.Seal.Healthy(ctx)
}

// noElection fails the test if the Raft term changes within 2.5 times returnAfter.
func noElection(c *clustertest.Cluster, why string) {
	c.T.Helper()
	leader := c.Leader()
	term, begun := leader.Status().Term, time.Now()
	c.Await("the time of a return to pass", func() bool { return time.Since(begun) > returnAfter*5/2 })
	if leader.Status().Term != term {
		c.T.Fatalf("leadership has left %s, although %s", leader.ID, why)
	}
}

func TestLeadershipReturnsToAFitNode_Slow(t *testing.T) {
	t.Parallel()
	sick := map[string]*atomic.Bool{"n1": {}, "n2": {}, "n3": {}}
	clock, preferred := &clustertest.Clock{}, map[string]bool{}
	c := clustertest.Start(t, clustertest.Options{
		Profile: cluster.WAN, Preferred: preferred, ReturnAfter: returnAfter, Clocks: map[string]*clustertest.Clock{
			"n3": clock,
		},
		OpenSeal: func(t testing.TB, dir, id string) seal.Seal {
			return unhealthySeal{new(sealFaults).open(t, dir, id), sick[id]}
		},
	})
	home := c.Nodes[2]
	c.Stop(home)
	preferred[home.ID] = true
	clock.Advance(5 * time.Second)
	c.Restart(home)
	c.AwaitReady()
	noElection(c, "the preferred node has a wrong clock")
	sick[home.ID].Store(true)
	clock.Advance(-5 * time.Second)
	noElection(c, "the seal of the preferred node is not healthy")
	fit := time.Now()
	sick[home.ID].Store(false)
	c.Await("the preferred node to lead", home.Leading)
	if took := time.Since(fit); took < returnAfter*3/4 {
		t.Errorf("leadership returned after %v, want %v", took, returnAfter)
	}
	c.Await("a transfer to n1", func() bool { return home.TransferRaw("n1") == nil || c.Nodes[0].IsLeader() })
	c.Await("n1 to lead", c.Nodes[0].Leading)
	noElection(c, "the last term of the preferred node was short")
}

// Leadership does not return to a preferred leader that is sealed. The test uses two voters to keep
// a restarted node sealed: in a cluster that small, the nodes hold no root key shares for
// auto-unseal.
func TestLeadershipDoesNotReturnToASealedNode(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{
		Nodes: 2, Profile: cluster.WAN, Preferred: map[string]bool{"n2": true}, ReturnAfter: returnAfter,
	})
	c.Init()
	c.Join(c.Nodes[1])
	c.Approve("n2")
	c.Await("two voters", func() bool { return c.Nodes[0].Status().Members[1].Voter })
	noElection(c, "the preferred node is sealed")
}

func TestOperatorOverrulesThePreferredLeader_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{
		Profile: cluster.WAN, Preferred: map[string]bool{"n3": true}, ReturnAfter: returnAfter,
	})
	home := c.Nodes[2]
	leave := func(to string) {
		t.Helper()
		c.Await("the preferred node to lead", home.Leading)
		if err := home.TransferLeadership(t.Context(), to); err != nil {
			t.Fatal(err)
		}
		c.Await("the end of its term", home.EndCooldown)
	}
	leave("n1")
	noElection(c, "an operator has named it")
	if err := c.Nodes[0].TransferLeadership(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	if got, _ := c.Nodes[0].Leader(); got.ID != home.ID {
		t.Errorf("a transfer without a name went to %s, not to the preferred node", got.ID)
	}
	leave("")
	noElection(c, "an operator has moved it away from the preferred node")
	c.Stop(home)
	c.Restart(home)
	c.Await("the preferred node to lead after its restart", home.Leading)
}
