package cluster_test

import (
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// A member can forward a Raft record to the leader only if the record is about that member. The
// leader builds the audit record for it.
func TestForwardedRecords(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	leader := c.Leader()
	var member, other *clustertest.Node
	for _, n := range c.Nodes {
		if n != leader {
			member, other = n, member
		}
	}
	cl, _ := leader.Store().Cluster()
	lie := fsm.Audit{Action: "reveal", Resource: "vault/x", Decision: fsm.Allowed}
	for name, cmd := range map[string]fsm.Command{
		"a share of another holder": member.OwnCommand(&fsm.ShareRelease{
			Deal: cl.Deal, Holder: other.ID, Node: member.ID,
		}, lie),
		"another's unsealing": member.OwnCommand(&fsm.Unsealed{Node: other.ID, Method: "quorum"}, lie),
		"key holders at another node": member.OwnCommand(&fsm.Unsealed{
			Node: other.ID, Method: "key-holders", Changed: cl.Changed,
		}, lie),
		"a root key sent to itself": member.OwnCommand(&fsm.Unsealed{Node: member.ID, Method: "root-transfer"}, lie),
		"a release without a nonce": member.OwnCommand(&fsm.ShareRelease{
			Deal: cl.Deal, Holder: member.ID, Node: other.ID,
		}, lie),
		"a made-up method": member.OwnCommand(&fsm.Unsealed{Node: member.ID, Method: "magic"}, lie),
		"the seal flag":    member.OwnCommand(&fsm.SealFlag{Sealed: true}, lie),
		"a removal":        member.OwnCommand(&fsm.MemberRemove{ID: other.ID}, lie),
		"an audit record":  {Principal: "user/alice", Audits: []fsm.Audit{lie}},
	} {
		if err := member.ForwardTo(t.Context(), leader.ID, cmd); !errors.Is(err, cluster.ErrNotAllowed) {
			t.Errorf("%s: %v", name, err)
		}
	}
	own := member.OwnCommand(&fsm.Unsealed{Node: member.ID, Method: "quorum"}, lie)
	own.Principal = "user/alice"
	if err := member.ForwardTo(t.Context(), leader.ID, own); err != nil {
		t.Fatal(err)
	}
	if audited(t, leader, func(r fsm.AuditRecord) bool { return r.Action == "reveal" || r.Principal == "user/alice" }) {
		t.Error("the member's own words are in the audit log")
	}
	if err := leader.ForwardTo(t.Context(), member.ID,
		leader.OwnCommand(&fsm.Unsealed{Node: leader.ID, Method: "quorum"}, lie)); err == nil {
		t.Error("a follower took a record")
	}
}

// If the cluster is sealed while a node is being unsealed, the node stays sealed. Sending the root
// key from one member to another never reverses the sealing of the cluster.
func TestSealStands(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	before, _ := c.Leader().Store().Cluster()
	c.Must(fsm.Command{
		Principal: "user/test", Body: &fsm.SealFlag{Sealed: true},
		Audits: []fsm.Audit{{Action: "cluster.seal", Resource: "cluster", Decision: fsm.Allowed}},
	})
	type follower = *clustertest.Node
	for _, body := range []func(member, other follower) fsm.Unsealed{
		func(member, _ follower) fsm.Unsealed {
			return fsm.Unsealed{Node: member.ID, Method: "key-holders", Changed: before.Changed}
		},
		func(_, other follower) fsm.Unsealed {
			return fsm.Unsealed{Node: other.ID, Method: "root-transfer", Changed: before.Changed}
		},
		func(_, other follower) fsm.Unsealed {
			return fsm.Unsealed{
				Node: other.ID, Method: "root-transfer", Changed: c.Leader().Store().Index(fsm.ObjCluster),
			}
		},
	} {
		c.Await("a leader to take it", func() bool { // retry, because the leader may change
			leader := c.Leader()
			followers := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *clustertest.Node) bool { return n == leader })
			record := body(followers[0], followers[1])
			err := followers[0].ForwardTo(t.Context(), leader.ID, followers[0].OwnCommand(&record))
			if _, moved := errors.AsType[*cluster.NotLeaderError](err); err != nil && !moved {
				t.Fatal(err)
			}
			return err == nil
		})
	}
	if cl, _ := c.Leader().Store().Cluster(); !cl.Sealed {
		t.Error("the seal was undone")
	}
}

// A node accepts a new root key share only from the leader, and only if the share belongs to the
// redistribution of shares that is in progress.
func TestPushedShares(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	leader := c.Leader()
	cl, _ := leader.Store().Cluster()
	var followers []*clustertest.Node
	for _, n := range c.Nodes {
		if n != leader {
			followers = append(followers, n)
		}
	}
	if err := followers[0].PushShare(t.Context(), followers[1].ID, cl.Deal); !errors.Is(err, cluster.ErrNotAllowed) {
		t.Errorf("a share from a follower: %v", err)
	}
	if err := leader.PushShare(t.Context(), followers[1].ID, cl.Deal); !errors.Is(err, cluster.ErrNotAllowed) {
		t.Errorf("a share of a deal that is not open: %v", err)
	}
}

// When key holders unseal one node, all approved members get the root key. A wrong root key unseals
// no node.
func TestRootKeyDistribution(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{Nodes: 2})
	c.Init()
	first, second := c.Nodes[0], c.Nodes[1]
	c.Join(second)
	if err := first.PushRoot(t.Context(), second.ID); err == nil ||
		!strings.Contains(err.Error(), "not this cluster's root key") {
		t.Errorf("a root key of another's making: %v", err)
	}
	if _, err := second.Keys().SubmitShare(t.Context(), text(t, c.Shares[0])); !errors.Is(err, cluster.ErrNotAllowed) {
		t.Errorf("a node that is not approved took a share: %v", err)
	}
	unseal := func() {
		t.Helper()
		c.Restart(first)
		// either node may be the leader; any node accepts key holder shares
		applied := c.Leader().Store().Position().Index
		c.Await("the first node to replay its log", func() bool { return first.Store().Position().Index >= applied })
		for _, s := range c.Shares[:2] {
			if _, err := first.Keys().SubmitShare(t.Context(), text(t, s)); err != nil {
				t.Fatal(err)
			}
		}
	}
	unseal()
	first.DistributeRootKey(t.Context())
	if !second.Status().Sealed {
		t.Fatal("an unapproved member was handed the root key")
	}
	c.Approve(second.ID)
	c.Await("the second node to vote", func() bool {
		s := first.Status()
		return len(s.Members) == 2 && s.Members[1].Voter
	})
	c.Restart(second)
	unseal()
	c.Await("the second node to be handed the root key", func() bool { return !second.Status().Sealed })
	if !audited(t, second, func(r fsm.AuditRecord) bool {
		return r.Action == "unseal" && r.Resource == "node/"+second.ID
	}) {
		t.Error("the root key transfer was not recorded")
	}
}

// A follower forwards audit records about its clients to the leader. Each record names the
// follower. The leader accepts only certain kinds of records.
func TestForwardRecord(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	leader := c.Leader()
	member := c.Nodes[0]
	if member == leader {
		member = c.Nodes[1]
	}
	record := func(change func(*fsm.Command, *fsm.Audit)) fsm.Command {
		a := fsm.Audit{
			Action: "watch", Resource: "vault/ml", Decision: fsm.Allowed, Detail: "prefix db/", Count: 3,
			Private: rnd(t),
		}
		cmd := fsm.Command{Principal: "user/alice"}
		if change != nil {
			change(&cmd, &a)
		}
		if cmd.Audits == nil {
			cmd.Audits = []fsm.Audit{a}
		}
		return cmd
	}
	result, err := member.ForwardRecord(t.Context(), record(nil))
	if err != nil || result.Code != fsm.CodeOK || result.Index > member.Store().Position().Index {
		t.Fatalf("%+v, %v", result, err)
	}
	if !audited(t, member, func(r fsm.AuditRecord) bool {
		return r.Index == result.Index && r.Principal == "user/alice" && r.Action == "watch" && r.Count == 3 &&
			r.Detail == "prefix db/ via="+member.ID
	}) {
		t.Error("the record is not in the member's log, or does not say who forwarded it")
	}
	if _, err := leader.ForwardRecord(t.Context(), record(func(_ *fsm.Command, a *fsm.Audit) {
		a.Detail = "here"
	})); err != nil {
		t.Fatal(err)
	}
	if !audited(t, leader, func(r fsm.AuditRecord) bool { return r.Action == "watch" && r.Detail == "here" }) {
		t.Error("the leader's own record says that it was forwarded")
	}
	changed := record(func(cmd *fsm.Command, _ *fsm.Audit) {
		cmd.Reads = []fsm.Read{{Object: fsm.ObjUser("alice"), Index: 7}}
	})
	if result, err := member.ForwardRecord(t.Context(), changed); err != nil || result.Code != fsm.CodeSuperseded {
		t.Errorf("a decision that rests on what has changed: %+v, %v", result, err)
	}
	before := leader.Store().AuditSize()
	for name, cmd := range map[string]fsm.Command{
		"an allowed reveal":     record(func(_ *fsm.Command, a *fsm.Audit) { a.Action = "reveal" }),
		"a genesis":             record(func(_ *fsm.Command, a *fsm.Audit) { a.Action = fsm.ActionGenesis }),
		"a join":                record(func(_ *fsm.Command, a *fsm.Audit) { a.Action = fsm.ActionJoin }),
		"an approval":           record(func(_ *fsm.Command, a *fsm.Audit) { a.Action = fsm.ActionApprove }),
		"a removal":             record(func(_ *fsm.Command, a *fsm.Audit) { a.Action = fsm.ActionRemove }),
		"no decision":           record(func(_ *fsm.Command, a *fsm.Audit) { a.Decision = 0 }),
		"another node's record": record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Principal = "node/" + leader.ID }),
		"its own record":        record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Principal = "node/" + member.ID }),
		"a nameless user":       record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Principal = "user/" }),
		"another's mark":        record(func(_ *fsm.Command, a *fsm.Audit) { a.Detail = "via=" + leader.ID }),
		"a line of its own":     record(func(_ *fsm.Command, a *fsm.Audit) { a.Resource = "x\ny" }),
		"nothing sealed":        record(func(_ *fsm.Command, a *fsm.Audit) { a.Private = nil }),
		"too much sealed":       record(func(_ *fsm.Command, a *fsm.Audit) { a.Private = make([]byte, 16<<10+1) }),
		"too many policies":     record(func(_ *fsm.Command, a *fsm.Audit) { a.Policies = make([]string, 33) }),
		"a request to remember": record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Request[0] = 1 }),
		"a fenced record":       record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Term = 1 }),
		"a body":                record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Body = &fsm.Tick{} }),
		"no audit":              record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Audits = []fsm.Audit{} }),
		"more audits than allow": record(func(cmd *fsm.Command, a *fsm.Audit) {
			cmd.Audits = slices.Repeat([]fsm.Audit{*a}, 65)
		}),
		"another kind": record(func(cmd *fsm.Command, _ *fsm.Audit) { cmd.Body = &fsm.PolicyDelete{} }),
	} {
		// Bypass the member's own check, so that the leader has to reject the record.
		if err := member.ForwardTo(t.Context(), leader.ID, cmd); err == nil {
			t.Errorf("%s was taken", name)
		}
		if _, err := member.ForwardRecord(t.Context(), cmd); !errors.Is(err, cluster.ErrNotAllowed) {
			t.Errorf("%s at home: %v", name, err)
		}
	}
	for r, err := range leader.Store().AuditRecords(before, leader.Store().AuditSize()) {
		if err != nil || strings.HasPrefix(r.Principal, "user/") {
			t.Errorf("%+v, %v", r, err)
		}
	}
	// The bytes that one member can add to the log are rate-limited.
	large := record(func(_ *fsm.Command, a *fsm.Audit) { a.Decision, a.Private = fsm.Failed, make([]byte, 16<<10) })
	large.Audits = slices.Repeat(large.Audits, 7)
	var stopped error
	for tries := 0; stopped == nil && tries < 10_000; tries++ {
		stopped = member.ForwardTo(t.Context(), leader.ID, large)
	}
	if !errors.Is(stopped, cluster.ErrOverloaded) {
		t.Errorf("a flood of records: %v", stopped)
	}
}

// Untrusted members cannot forward records about clients.
func TestForwardRecordNeedsTrustedMember(t *testing.T) {
	t.Parallel()
	// In a cluster of two voters, the nodes hold no root key shares for auto-unseal, so a restarted
	// node stays sealed.
	c := clustertest.New(t, clustertest.Options{Nodes: 2})
	c.Init()
	leader, member := c.Nodes[0], c.Nodes[1]
	c.Join(member)
	failure := fsm.Command{Principal: "anonymous", Audits: []fsm.Audit{{
		Action: "cluster.unseal", Resource: "cluster", Decision: fsm.Failed, Detail: "share rejected", Private: rnd(t)}}}
	if _, err := member.ForwardRecord(t.Context(), failure); !errors.Is(err, cluster.ErrNotAllowed) {
		t.Errorf("a member that is not approved: %v", err)
	}
	c.Approve(member.ID)
	c.Await("the member to vote", func() bool {
		s := leader.Status()
		return len(s.Members) == 2 && s.Members[1].Voter
	})
	c.Restart(member)
	c.Await("the unsealed node to lead", func() bool {
		l, _ := member.Node.Leader()
		return leader.Leading() && l.ID == leader.ID &&
			member.Store().Position().Index >= leader.Store().Position().Index
	})
	denial := fsm.Command{Principal: "user/alice", Audits: []fsm.Audit{{
		Action: "reveal", Resource: "ml/db", Decision: fsm.Denied, Private: rnd(t)}}}
	if _, err := member.ForwardRecord(t.Context(), denial); !errors.Is(err, cluster.ErrSealed) {
		t.Errorf("a sealed node speaks for alice: %v", err)
	}
	c.Await("a leader to take the record", func() bool { // the restart may cause another election
		result, err := member.ForwardRecord(t.Context(), failure)
		if _, electing := errors.AsType[*cluster.NotLeaderError](err); electing {
			return false
		}
		if err != nil || result.Code != fsm.CodeOK {
			t.Errorf("a rejected share of a sealed node: %+v, %v", result, err)
		}
		return true
	})
	quarantine(t, c, member.ID, true)
	failure.Audits[0].Private = rnd(t)
	if err := member.ForwardTo(t.Context(), leader.ID, failure); err == nil {
		t.Error("a quarantined member speaks for its clients")
	}
}

func rnd(t *testing.T) []byte {
	t.Helper()
	b := make([]byte, 32)
	rand.Read(b)
	return b
}
