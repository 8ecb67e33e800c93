package api_test

import (
	"context"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// An Operator can promote nodes to voters and demote them. Each change is audited, and a change
// that would lose the quorum is rejected.
func TestPromoteAndDemote(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	op := c.User("bob", "Operator")
	carol := c.User("carol", "SecurityEngineer")
	leader := c.Leader()
	var other *clustertest.Node
	for _, n := range c.Nodes {
		if n != leader {
			other = n
		}
	}
	reason := apitest.Reason

	if _, err := carol.Cluster().Demote(ctx,
		&hizov1.DemoteRequest{Node: other.ID}); reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("demoted by a SecurityEngineer: %v", err)
	}
	m, err := op.Cluster().Demote(ctx, &hizov1.DemoteRequest{Node: other.ID})
	if err != nil || m.GetVoter() || !m.GetNonVoter() || m.GetHoldsShare() {
		t.Fatalf("demote: %+v, %v", m, err)
	}
	// Two voters are left, so neither has a quorum without the other.
	for what, call := range map[string]func() error{
		"demote a follower": func() error {
			_, err := op.Cluster().Demote(ctx, &hizov1.DemoteRequest{Node: "n9"})
			return err
		},
		"promote nobody": func() error {
			_, err := op.Cluster().Promote(ctx, &hizov1.PromoteRequest{Node: "n9"})
			return err
		},
		"transfer to nobody": func() error {
			_, err := op.Cluster().TransferLeader(ctx, &hizov1.TransferLeaderRequest{Node: "n9"})
			return err
		},
		"quarantine nobody": func() error {
			_, err := op.Cluster().Quarantine(ctx, &hizov1.QuarantineRequest{Node: "n9"})
			return err
		},
	} {
		if err := call(); reason(err) != hizov1.ReasonNotFound || !strings.Contains(err.Error(), "n9") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := op.Cluster().TransferLeader(ctx,
		&hizov1.TransferLeaderRequest{Node: other.ID}); reason(err) != hizov1.ReasonLeadershipTransfer {
		t.Errorf("leadership to a follower without a vote: %v", err)
	}
	m, err = op.Cluster().Promote(ctx, &hizov1.PromoteRequest{Node: other.ID})
	if err != nil || m.GetNonVoter() || !m.GetVoter() {
		t.Fatalf("promote: %+v, %v", m, err)
	}
	c.AwaitReady()

	out, err := op.Cluster().TransferLeader(ctx, &hizov1.TransferLeaderRequest{Node: other.ID})
	if err != nil || out.GetLeaderId() != other.ID || out.GetLeaderAddr() != c.Addr(other.ID) {
		t.Errorf("transfer: %+v, %v", out, err)
	}
	if out, err = op.Cluster().TransferLeader(ctx, &hizov1.TransferLeaderRequest{Node: other.ID}); err != nil ||
		out.GetLeaderId() != other.ID {
		t.Errorf("transfer to the leader: %+v, %v", out, err)
	}

	c.Kill(leader)
	third := c.Nodes[0]
	for _, n := range c.Nodes {
		if n != leader && n != other {
			third = n
		}
	}
	for what, call := range map[string]func() error{
		"demote": func() error {
			_, err := op.Cluster().Demote(ctx, &hizov1.DemoteRequest{Node: third.ID})
			return err
		},
		"remove": func() error {
			_, err := op.Cluster().Remove(ctx, &hizov1.RemoveRequest{Node: third.ID})
			return err
		},
	} {
		if err := call(); reason(err) != hizov1.ReasonConflict ||
			!strings.Contains(err.Error(), "unreachable: "+leader.ID) {
			t.Errorf("%s with one voter down: %v", what, err)
		}
	}
	seen := map[string]int{}
	store := other.Store()
	for r, err := range store.AuditRecords(0, store.AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(r.Action, "cluster.") {
			seen[r.Action+" "+r.Principal+" "+r.Resource+" "+decision(r.Decision)]++
		}
	}
	for _, want := range []string{
		"cluster.demote user/carol node/" + other.ID + " denied",
		"cluster.demote user/bob node/" + other.ID + " allowed",
		"cluster.promote user/bob node/" + other.ID + " allowed",
		"cluster.transfer-leader user/bob node/" + other.ID + " allowed",
		"cluster.demote user/bob node/" + third.ID + " failed", "cluster.remove user/bob node/" + third.ID + " failed",
	} {
		if seen[want] == 0 {
			t.Errorf("not audited: %s", want)
		}
	}
	if t.Failed() {
		t.Logf("%v", seen)
	}
}

// Quarantining the last serving node is rejected, because a single mistake would lock the cluster
// permanently.
func TestLastNodeIsNotQuarantined(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	op := c.User("bob", "Operator")
	ids := []string{c.Leader().ID}
	for _, n := range c.Nodes {
		if n.ID != ids[0] {
			ids = append([]string{n.ID}, ids...)
		}
	}
	for i, id := range ids {
		m, err := op.Cluster().Quarantine(t.Context(), &hizov1.QuarantineRequest{Node: id})
		if last := i == len(ids)-1; last && apitest.Reason(err) != hizov1.ReasonConflict ||
			!last && (err != nil || !m.GetQuarantined()) {
			t.Errorf("%s, number %d: %v, %v", id, i+1, m, err)
		}
	}
	if _, err := op.Cluster().Remove(t.Context(),
		&hizov1.RemoveRequest{Node: ids[2]}); apitest.Reason(err) != hizov1.ReasonConflict {
		t.Errorf("the last is removed: %v", err)
	}
	if _, err := c.Engineer.Cluster().Quarantine(t.Context(),
		&hizov1.QuarantineRequest{Node: ids[0], Lift: true}); err != nil {
		t.Errorf("it can't be taken back: %v", err)
	}
}

// Two Operators concurrently remove different nodes of a three-node cluster. Each removal is safe
// only if the other node stays to form a quorum, so one of the two removals must be rejected.
func TestTwoRemovalsAtOnce(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	op, leader := c.User("bob", "Operator"), c.Leader()
	failed := make(chan error, 2)
	for _, n := range c.Nodes {
		if n == leader {
			continue
		}
		go func() {
			_, err := op.Cluster().Remove(t.Context(), &hizov1.RemoveRequest{Node: n.ID})
			failed <- err
		}()
	}
	first, second := <-failed, <-failed
	if first != nil {
		first, second = second, first
	}
	if first != nil || apitest.Reason(second) != hizov1.ReasonConflict {
		t.Errorf("removed both: %v, %v", first, second)
	}
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Patience)
	defer cancel()
	if got, err := op.Cluster().Members(ctx, &hizov1.MembersRequest{}); err != nil || len(got.GetMembers()) != 2 {
		t.Errorf("the cluster afterwards: %v, %v", got, err)
	}
}

func TestMembershipSettings(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	op, carol := c.User("bob", "Operator"), c.User("carol", "SecurityEngineer")
	ms := func(d time.Duration) *int64 {
		n := d.Milliseconds()
		return &n
	}
	if got, err := carol.Cluster().GetMembership(ctx, &hizov1.GetMembershipRequest{}); err != nil || got.GetSet() ||
		got.GetCleanUpAfterMs() != 0 {
		t.Errorf("as a cluster begins: %v, %v", got, err)
	}
	if _, err := carol.Cluster().SetMembership(ctx, &hizov1.SetMembershipRequest{
		CleanUpAfterMs: ms(time.Hour),
	}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("set by a SecurityEngineer: %v", err)
	}
	for _, bad := range []*hizov1.SetMembershipRequest{
		{CleanUpAfterMs: ms(time.Second)}, {CleanUpAfterMs: ms(-time.Hour)}, {CleanUpAfterMs: ms(20_000 * time.Hour)},
		{StabilizeMs: ms(-time.Second)}, {StabilizeMs: ms(2 * time.Hour)},
	} {
		if _, err := op.Cluster().SetMembership(ctx, bad); apitest.Reason(err) != hizov1.ReasonInvalid {
			t.Errorf("%v: %v", bad, err)
		}
	}
	if _, err := op.Cluster().SetMembership(ctx, &hizov1.SetMembershipRequest{
		CleanUpAfterMs: ms(time.Hour), StabilizeMs: ms(0),
	}); err != nil {
		t.Fatal(err)
	}
	got, err := op.Cluster().SetMembership(ctx, &hizov1.SetMembershipRequest{StabilizeMs: ms(time.Minute)})
	if err != nil || got.GetStabilizeMs() != 60_000 || got.GetCleanUpAfterMs() != 3_600_000 || !got.GetSet() {
		t.Errorf("the one without the other: %v, %v", got, err)
	}
	// A join token for an existing member's name is rejected. A member that has lost its disk must
	// be removed first.
	key := c.Nodes[1].Key()
	if _, err := op.Cluster().CreateJoinToken(ctx, &hizov1.JoinTokenRequest{
		Node: "n2", KeyFingerprint: hex.EncodeToString(key[:]),
	}); apitest.Reason(err) != hizov1.ReasonConflict || !strings.Contains(err.Error(), "hizo cluster remove n2") {
		t.Errorf("a join token for a member's name: %v", err)
	}
	c.Await("all members to be shown as answering", func() bool { // the leader polls the members periodically
		members, err := op.Cluster().Members(ctx, &hizov1.MembersRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range members.GetMembers() {
			if m.GetAppliedIndex() == 0 || m.GetUnreachableMs() != 0 {
				return false
			}
		}
		return true
	})
}

func TestLeadershipTransferTakesEffectOnce(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	op, first := c.User("bob", "Operator").Cluster(), c.Leader()
	send := func(what, id, to, problem string) *clustertest.Node {
		t.Helper()
		_, err := op.TransferLeader(client.WithRequestID(t.Context(), id), &hizov1.TransferLeaderRequest{Node: to})
		endsWith(t, what, err, problem)
		return c.Leader()
	}
	away, back, failing := client.NewRequestID(), client.NewRequestID(), client.NewRequestID()
	send("to no member", failing, "n9", "n9")
	send("its retry", failing, "n9", "n9")
	second := send("to any node", away, "", "")
	if got := send("its retry", away, "", ""); got != second || got == first {
		t.Fatalf("the lead went from %s to %s, and with the retry to %s", first.ID, second.ID, got.ID)
	}
	send("back", back, first.ID, "")
	send("its retry", back, first.ID, "")
	c.Transfer(first, second)
	if got := send("its late retry", back, first.ID, "ask again"); got != second {
		t.Errorf("a late retry has moved the lead to %s", got.ID)
	}
}
