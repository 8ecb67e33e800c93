package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

func vote(t *testing.T, c *clustertest.Cluster, id string, voter bool) {
	t.Helper()
	var body fsm.MemberVote
	var err error
	c.Await("a leader with keys", func() bool { // a reshare may just have rotated the root key
		body, err = c.Leader().Membership().VoteBody(id, voter)
		return !errors.Is(err, cluster.ErrSealed)
	})
	if err != nil {
		t.Fatal(err)
	}
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "vote", Resource: "node/" + id, Decision: fsm.Allowed}},
	})
}

func membership(t *testing.T, c *clustertest.Cluster, settings fsm.Membership) {
	t.Helper()
	body, err := c.Leader().Membership().MembershipBody(settings)
	if err != nil {
		t.Fatal(err)
	}
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "configure", Resource: "cluster", Decision: fsm.Allowed}},
	})
}

// holders returns the members that have a current key share.
func holders(c *clustertest.Cluster) []string {
	s := c.Leader().Store()
	cl, _ := s.Cluster()
	deal, _ := s.Deal(cl.Deal)
	return slices.Sorted(slices.Values(deal.Members))
}

func memberOf(s cluster.Status, id string) cluster.MemberStatus {
	for _, m := range s.Members {
		if m.ID == id {
			return m
		}
	}
	return cluster.MemberStatus{}
}

// A node that joined as a non-voter replicates the log, unseals and serves clients, but has no
// share of the root key. Promotion gives it a share and a vote. Demotion removes the share first,
// and then the vote.
func TestNonVoter_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	n := c.Add()
	n.NonVoter = true
	c.Join(n)
	c.Approve(n.ID)
	c.Await("the non-voter to be unsealed", func() bool { return n.Initialized() && !n.Status().Sealed })
	c.Restart(n)
	c.Await("the non-voter to unseal itself again", func() bool { return !n.Status().Sealed })
	at := c.Must(record("list"))
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Patience)
	defer cancel()
	if err := n.Store().WaitApplied(ctx, at.Index); err != nil {
		t.Fatal(err)
	}
	if m := memberOf(c.Leader().Status(), n.ID); m.Voter || m.HasShare || !m.NonVoter || !m.Approved {
		t.Fatalf("a non-voter: %+v", m)
	}
	if _, err := n.Mux.Raft().Dial("n1", 10*time.Second); err == nil {
		t.Error("a non-voter opened a Raft stream")
	}
	if got := holders(c); !slices.Equal(got, []string{"n1", "n2", "n3"}) {
		t.Errorf("shares are held by %v", got)
	}

	vote(t, c, n.ID, true)
	c.AwaitReady()
	if got := holders(c); !slices.Equal(got, []string{"n1", "n2", "n3", "n4"}) {
		t.Errorf("after the promotion shares are held by %v", got)
	}

	c.Transfer(c.Leader(), n) // the leader itself is demoted
	vote(t, c, n.ID, false)
	c.Await("the vote to go", func() bool {
		m := memberOf(c.Leader().Status(), n.ID)
		if !m.Voter && slices.Contains(holders(c), n.ID) {
			t.Fatal("the vote went before the share")
		}
		return !m.Voter
	})
	c.Await("its share to be destroyed", func() bool {
		held, err := n.HeldDeals()
		return err == nil && len(held) == 0
	})
	if s := c.Leader().Status(); s.Threshold != 2 || n.IsLeader() {
		t.Errorf("after the demotion: threshold %d, leader %s", s.Threshold, s.Leader.ID)
	}
	c.Await("it to be cut from Raft", func() bool {
		conn, err := n.Mux.Raft().Dial(raft.ServerAddress(c.Leader().ID), 10*time.Second)
		if err == nil {
			_ = conn.Close()
		}
		return err != nil
	})
	// After a restart, all nodes auto-unseal with the shares of the three voters.
	for _, n := range c.Nodes {
		c.Kill(n)
	}
	for _, n := range c.Nodes {
		c.Restart(n)
	}
	c.Await("all of them to unseal themselves", func() bool {
		return !slices.ContainsFunc(c.Nodes, func(n *clustertest.Node) bool { return n.Status().Sealed })
	})
	c.Must(record("list"))
}

// When only one voter is left, it gets no root key share for auto-unseal. From then on, key holders
// have to unseal it.
func TestDemoteToOne(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	last := c.Leader()
	for _, n := range c.Nodes {
		if n == last {
			continue
		}
		vote(t, c, n.ID, false)
		c.Await("the vote to go", func() bool { return !memberOf(last.Status(), n.ID).Voter })
	}
	if cl, _ := last.Store().Cluster(); cl.Deal != 0 {
		t.Errorf("a node set is left: deal %d", cl.Deal)
	}
	for _, n := range c.Nodes {
		if n != last {
			c.Kill(n)
		}
	}
	c.Must(record("list"))
	if err := last.Membership().CheckQuorumWithout(t.Context(), last.ID, false); err == nil {
		t.Error("the last voter may be demoted")
	}
}

// CheckQuorumWithout rejects a demotion or removal if too few reachable voters would remain.
func TestCheckQuorumWithout(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 4})
	leader := c.Leader()
	var others []*clustertest.Node
	for _, n := range c.Nodes {
		if n != leader {
			others = append(others, n)
		}
	}
	down, up := others[0], others[1]
	for _, removed := range []bool{true, false} {
		if err := leader.Membership().CheckQuorumWithout(t.Context(), up.ID, removed); err != nil {
			t.Errorf("everybody answers: %v", err)
		}
	}
	c.Kill(down)
	for name, tc := range map[string]struct {
		id      string
		removed bool
		want    *cluster.QuorumError
	}{
		"the dead one is removed": {down.ID, true, nil},
		"a live one is removed": {up.ID, true, &cluster.QuorumError{
			Unreachable: []string{down.ID}, Reachable: 2, Needed: 3, DemoteFirst: true,
		}},
		"the dead one is demoted": {down.ID, false, nil},
		// A demotion first creates new root key shares. Three voters must be reachable to prove
		// that they have received their shares.
		"a live one is demoted": {
			up.ID, false, &cluster.QuorumError{Unreachable: []string{down.ID}, Reachable: 2, Needed: 3},
		},
		"somebody who has no vote is": {"n9", true, nil},
	} {
		err := leader.Membership().CheckQuorumWithout(t.Context(), tc.id, tc.removed)
		var few *cluster.QuorumError
		if tc.want == nil && err == nil {
			continue
		}
		if !errors.As(err, &few) || tc.want == nil || !slices.Equal(few.Unreachable, tc.want.Unreachable) ||
			few.Reachable != tc.want.Reachable ||
			few.Needed != tc.want.Needed || few.DemoteFirst != tc.want.DemoteFirst {
			t.Errorf("%s: %+v, want %+v", name, err, tc.want)
		}
	}
}

// While member A is being demoted, the quorum may depend on member B. In that case B cannot be
// removed until A's demotion has finished.
func TestCheckQuorumDuringDemotion_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 5})
	leader := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *clustertest.Node) bool { return n == leader })
	dead, leaving, live := others[0].ID, others[1].ID, others[2].ID
	c.Kill(others[0]) // a dead voter blocks the reshare, and so the demotion
	vote(t, c, leaving, false)
	var few *cluster.QuorumError
	if err := leader.Membership().CheckQuorumWithout(t.Context(), live, true); !errors.As(err, &few) ||
		!slices.Equal(few.Leaving, []string{leaving}) || few.Reachable != 2 || few.Needed != 3 {
		t.Errorf("the removal of a live one: %+v", err)
	}
	if err := leader.Membership().CheckQuorumWithout(t.Context(), dead, true); err != nil {
		t.Errorf("nobody counts on a dead one: %v", err)
	}
}

// Two of five nodes crash. Both are removed, one after the other, and the other three can unseal
// each other.
func TestCleanUp_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 5})
	leader := c.Leader()
	var dead []*clustertest.Node
	for _, n := range c.Nodes {
		if n != leader && len(dead) < 2 {
			dead = append(dead, n)
		}
	}
	for _, n := range dead {
		c.Kill(n)
	}
	c.Await("the leader to notice", func() bool {
		return memberOf(leader.Status(), dead[0].ID).UnreachableFor > time.Second &&
			memberOf(leader.Status(), dead[1].ID).UnreachableFor > time.Second
	})
	if len(leader.Store().Members()) != 5 {
		t.Fatal("members were removed although clean-up is off")
	}
	membership(t, c, fsm.Membership{Stabilize: 1, CleanUpAfter: 100})
	c.Await("both to be removed", func() bool { return len(c.Leader().Store().Members()) == 3 })
	c.AwaitReady()
	why := 0
	for r, err := range leader.Store().AuditRecords(0, leader.Store().AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if r.Action == "cluster.clean-up" && r.Principal == "node/"+leader.ID && r.Outcome == fsm.CodeOK {
			why++
		}
	}
	if why != 2 {
		t.Errorf("%d records say why a member was removed, want 2", why)
	}
	// A third dead node is not removed. That would leave two voters, which cannot tolerate any
	// failure.
	for _, n := range c.Running() {
		if n != leader {
			c.Kill(n)
			break
		}
	}
	c.Await("the leader to notice", func() bool {
		return slices.ContainsFunc(c.Leader().Status().Members, func(m cluster.MemberStatus) bool {
			return m.UnreachableFor > time.Second
		})
	})
	if got := len(c.Leader().Store().Members()); got != 3 {
		t.Errorf("%d members are left", got)
	}
}

// Membership settings that were tampered with on disk have no effect.
func TestForgedSettings(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 4})
	leader := c.Leader()
	body, err := leader.Membership().MembershipBody(fsm.Membership{Stabilize: 1})
	if err != nil {
		t.Fatal(err)
	}
	body.Membership.CleanUpAfter = 50
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "configure", Resource: "cluster", Decision: fsm.Allowed}},
	})
	gone := c.Nodes[0]
	if gone == leader {
		gone = c.Nodes[1]
	}
	c.Kill(gone)
	c.Await("the leader to notice", func() bool {
		return memberOf(c.Leader().Status(), gone.ID).UnreachableFor > time.Second
	})
	if got := len(c.Leader().Store().Members()); got != 4 {
		t.Errorf("%d members are left", got)
	}
}

// An attacker marks a member as approved by editing the state on disk. If an operator then
// promotes, quarantines or approves that member, the request must be rejected. The request would
// compute a new MAC over the member's row, which would make the attacker's edit valid.
func TestForgedMember(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	n := c.Add()
	c.Join(n)
	m, _ := c.Leader().Store().Member(n.ID)
	c.Must(fsm.Command{
		Principal: "user/test",
		Body:      &fsm.MemberApprove{ID: n.ID, Key: m.Key, MAC: m.MAC},
		Audits:    []fsm.Audit{{Action: "approve", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
	})
	leader := c.Leader()
	if _, err := leader.Membership().VoteBody(n.ID, true); !errors.Is(err, keyring.ErrMAC) {
		t.Errorf("a promotion: %v", err)
	}
	if _, err := leader.Membership().ApproveBody(n.ID, m.Key); !errors.Is(err, keyring.ErrMAC) {
		t.Errorf("an approval: %v", err)
	}
	if _, err := leader.Membership().QuarantineBody(n.ID, false); !errors.Is(err, keyring.ErrMAC) {
		t.Errorf("a quarantine that is lifted: %v", err)
	}
	body, err := leader.Membership().QuarantineBody(n.ID, true) // a tampered member can still be quarantined
	if err != nil || !bytes.Equal(body.MAC, m.MAC) {
		t.Errorf("a quarantine: %v", err)
	}
}
