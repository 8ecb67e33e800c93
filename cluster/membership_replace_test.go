package cluster_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// A node that has lost its disk rejoins under the same name, once with its old HSM and once with a
// new HSM. It has to be removed from the cluster first, for two reasons: past quorums relied on the
// log that it lost, and its old share could help to recover the old root key.
func TestReplace_Slow(t *testing.T) {
	t.Parallel()
	for name, keepsKey := range map[string]bool{
		"the disk is gone": false, "the disk is gone and the HSM is not": true,
	} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.Start(t, clustertest.Options{CheckpointEvery: 100 * time.Millisecond})
			n := c.Nodes[2]
			if n.IsLeader() {
				c.Transfer(n, c.Nodes[0])
			}
			c.Must(record("list"))
			oldKey, token := n.Key(), c.Token(n, time.Hour) // create the join token before the old member is removed
			before, _ := c.Leader().Store().Cluster()
			if keepsKey {
				c.Forget(n)
			} else {
				c.Kill(n)
				for _, dir := range []string{"data", "seal"} {
					if err := os.RemoveAll(filepath.Join(n.Dir, dir)); err != nil {
						t.Fatal(err)
					}
				}
				c.Restart(n)
				if n.Key() == oldKey {
					t.Fatal("the key did not go with the seal")
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), clustertest.Patience)
			defer cancel()
			if !keepsKey {
				token = c.Token(n, time.Hour)
			}
			if err := n.Membership().Join(ctx, token); !errors.Is(err, cluster.ErrJoinToken) ||
				!strings.Contains(err.Error(), "hizo cluster remove n3") {
				t.Fatalf("before it was removed: %v", err)
			}
			c.Must(fsm.Command{
				Principal: "user/test", Body: &fsm.MemberRemove{ID: n.ID},
				Audits: []fsm.Audit{{Action: "remove", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
			})
			c.Await("the root key to be rotated", func() bool {
				cl, _ := c.Leader().Store().Cluster()
				return cl.RootGeneration > before.RootGeneration
			})
			c.Join(n)
			c.Approve(n.ID)
			c.AwaitReady()
			if got := holders(c); !slices.Equal(got, []string{"n1", "n2", "n3"}) {
				t.Errorf("shares are held by %v", got)
			}
			// The replacement node votes, signs audit checkpoints and provides its root key share
			// for unsealing, so it forms a quorum with one other node.
			size := c.Leader().Store().AuditSize()
			awaitCheckpoint(c, c.Leader(), "it to sign a checkpoint", func(cp fsm.Checkpoint) bool {
				return cp.Size >= size && slices.ContainsFunc(cp.Signatures, func(s fsm.Signature) bool {
					return s.Node == n.ID
				})
			})
			for _, n := range c.Nodes {
				c.Kill(n)
			}
			c.Restart(c.Nodes[0])
			c.Restart(n)
			c.Await("two to unseal each other", func() bool {
				return !c.Nodes[0].Status().Sealed && !n.Status().Sealed
			})
			c.Must(record("list"))
		})
	}
}

// A removal rotates the root key even if the disks are nearly full, and even if the other voters
// have received new shares of the same root key since the member last held one.
func TestRemovalAfterQuarantineRotatesTheRootKey(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	gone := c.Nodes[slices.IndexFunc(c.Nodes, func(n *clustertest.Node) bool { return n != c.Leader() })]
	before, _ := c.Leader().Store().Cluster()
	c.Kill(gone)
	quarantine, err := c.Leader().Membership().QuarantineBody(gone.ID, true)
	if err != nil {
		t.Fatal(err)
	}
	audit := fsm.Audit{Action: "cluster.quarantine", Resource: "node/" + gone.ID, Decision: fsm.Allowed}
	c.Must(fsm.Command{Principal: "user/test", Body: &quarantine, Audits: []fsm.Audit{audit}})
	c.Await("new shares", func() bool { return !slices.Contains(holders(c), gone.ID) })
	for _, n := range c.Running() {
		n.PretendQuorumLow()
	}
	audit.Action = "cluster.remove"
	c.Must(c.Leader().OwnCommand(&fsm.MemberRemove{ID: gone.ID}, audit))
	c.Await("the root key to be rotated", func() bool {
		cl, _ := c.Leader().Store().Cluster()
		return cl.RootGeneration > before.RootGeneration
	})
}
