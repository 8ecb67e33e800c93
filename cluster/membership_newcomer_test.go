package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// A new node applies the log from the first entry, so at first its state does not contain the
// current leader.
func TestJoinLedByALaterMember(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{Nodes: 3})
	c.Init()
	for range 60 {
		c.Must(record("list"))
	}
	for _, n := range c.Nodes[1:] {
		c.Join(n)
		c.Approve(n.ID)
	}
	c.AwaitReady()
	if c.Nodes[0].IsLeader() {
		c.Transfer(c.Nodes[0], c.Nodes[1])
	}
	newcomer := c.Add()
	c.Join(newcomer)
	c.Await("the new node to catch up", func() bool {
		_, ok := newcomer.Store().Member(newcomer.ID)
		return ok
	})
	if m, _ := newcomer.Store().Member(newcomer.ID); m.Approved {
		t.Error("a node joined as approved")
	}
	c.Restart(newcomer)
	size := c.Must(record("list"))
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := newcomer.Store().WaitApplied(ctx, size.Index); err != nil {
		t.Errorf("the new node does not follow after a restart: %v", err)
	}
	// The new node only replicates the log, and is not allowed to open Raft streams.
	if _, err := newcomer.Mux.Raft().Dial("n1", 10*time.Second); err == nil {
		t.Error("an unapproved member opened a Raft stream")
	}
	c.Approve(newcomer.ID)
	c.AwaitReady()
}

func quarantine(t *testing.T, c *clustertest.Cluster, id string, on bool) {
	t.Helper()
	body, err := c.Leader().Membership().QuarantineBody(id, on)
	if err != nil {
		t.Fatal(err)
	}
	c.Must(fsm.Command{Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "quarantine", Resource: "node/" + id, Decision: fsm.Allowed}}})
}

// A node that has never been unsealed cannot verify the member list itself. When the leader sends
// such a node its root key share, the leader also lists the members to which the node may give that
// share. In a cluster of five, unsealing may need the shares of two such nodes.
func TestFiveNodesUnsealEachOther_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 5})
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	for _, n := range c.Nodes[1:4] {
		c.Restart(n)
	}
	c.Await("three of five to unseal each other", func() bool {
		for _, n := range c.Nodes[1:4] {
			if n.Status().Sealed {
				return false
			}
		}
		return true
	})
}
