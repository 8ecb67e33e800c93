package cluster_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

func TestJoinTokens(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := clustertest.New(t, clustertest.Options{Nodes: 3, Clock: clock})
	c.Init()
	first, second, third := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	good := c.Token(second, time.Hour)

	join := func(n *clustertest.Node, token string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		return n.Membership().Join(ctx, token)
	}
	other := clustertest.New(t, clustertest.Options{Nodes: 1, Clock: clock})
	other.Init()
	short := c.Token(third, time.Minute)
	clock.Advance(2 * time.Minute)
	for name, bad := range map[string]struct {
		node  *clustertest.Node
		token string
		says  string
	}{
		"named for another node":  {third, good, "another node"},
		"expired":                 {third, short, "expired"},
		"mistyped":                {third, mistype(good), "mistyped"},
		"not a token":             {third, "hizojoin_", "mistyped"},
		"secret of nobody's":      {third, withSecret(t, good), "unknown token"},
		"of an approved member's": {third, strings.Repeat("x", 100<<10), "mistyped"},
	} {
		err := join(bad.node, bad.token)
		if err == nil || !strings.Contains(err.Error(), bad.says) {
			t.Errorf("%s: %v, want %q", name, err, bad.says)
		}
	}
	if err := join(first, good); !errors.Is(err, cluster.ErrAlreadyInitialized) {
		t.Errorf("join of a member: %v", err)
	}
	if len(first.Store().Members()) != 1 {
		t.Fatalf("members after rejected joins: %+v", first.Store().Members())
	}
	if !audited(t, first, func(r fsm.AuditRecord) bool { return r.Action == "join" && r.Decision == fsm.Failed }) {
		t.Error("rejected joins were not recorded")
	}

	if err := join(second, good); err != nil {
		t.Fatalf("join: %v", err)
	}
	m, ok := first.Store().Member(second.ID)
	if !ok || m.Approved {
		t.Fatalf("after the join: %+v, want an unapproved member", m)
	}
	if err := join(third, good); err == nil {
		t.Error("a used token admitted another node")
	}
	// A node with the same name but another key is rejected, because the token is bound to the key.
	imposter := clustertest.New(t, clustertest.Options{Nodes: 2, Clock: clock}).Nodes[1]
	if err := join(imposter, c.Token(third, time.Hour)); !errors.Is(err, cluster.ErrJoinToken) {
		t.Errorf("another key: %v", err)
	}
	if err := join(imposter, good); !errors.Is(err, cluster.ErrJoinToken) {
		t.Errorf("another key with a used token: %v", err)
	}
	// An unapproved member does not become a voter and gets no share of the root key.
	c.Await("the state to arrive", func() bool { return second.Initialized() })
	if s := first.Status(); len(s.Members) != 2 || s.Members[1].Voter {
		t.Fatalf("unapproved member votes: %+v", s.Members)
	}
	// Simulate a lost join response: the same node joins again from scratch, with the same token
	// and key.
	c.Forget(second)
	if err := join(second, good); err != nil {
		t.Errorf("join again with the same token and key: %v", err)
	}
}

// A node joins with a wrong address, so the leader cannot reach it. The node can then join again
// with the correct address and the same token. If it was removed in the meantime, it uses a new
// token.
func TestJoinFromAWrongAddress(t *testing.T) {
	t.Parallel()
	for name, removed := range map[string]bool{"the same token": false, "removed, and another token": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.New(t, clustertest.Options{Nodes: 2})
			c.Init()
			n := c.Nodes[1]
			n.Advertise = "127.0.0.1:1"
			c.Restart(n)
			token := c.Token(n, time.Hour)
			given, giveUp := context.WithCancel(t.Context())
			joined := make(chan error, 1)
			go func() { joined <- n.Membership().Join(given, token) }()
			c.Await("it to be admitted", func() bool {
				_, err := os.Stat(filepath.Join(n.Dir, "data", "seeds"))
				return err == nil
			})
			giveUp()
			if err := <-joined; err == nil || !strings.Contains(err.Error(), "cannot reach it at 127.0.0.1:1") {
				t.Fatalf("joined from nowhere: %v", err)
			}
			if removed {
				c.Must(fsm.Command{
					Principal: "user/test", Body: &fsm.MemberRemove{ID: n.ID},
					Audits: []fsm.Audit{{Action: "remove", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
				})
				token = c.Token(n, time.Hour)
			}
			n.Advertise = ""
			c.Restart(n)
			ctx, cancel := context.WithTimeout(t.Context(), clustertest.Patience)
			defer cancel()
			if err := n.Membership().Join(ctx, token); err != nil {
				t.Error(err)
			}
		})
	}
}

// mistype changes one character in the middle of a text.
func mistype(text string) string {
	b := []byte(text)
	if at := len(b) / 2; b[at] == 'A' {
		b[at] = 'B'
	} else {
		b[at] = 'A'
	}
	return string(b)
}

// withSecret returns a well-formed copy of token whose secret is unknown to the cluster.
func withSecret(t *testing.T, token string) string {
	t.Helper()
	other, err := cluster.TokenWithOtherSecret(token)
	if err != nil {
		t.Fatal(err)
	}
	return other
}

func TestInitTwice(t *testing.T) {
	c := clustertest.New(t, clustertest.Options{Nodes: 1})
	c.Init()
	if _, err := c.Nodes[0].Init(t.Context(), cluster.InitRequest{KeyHolders: 1, Threshold: 1}); !errors.Is(err,
		cluster.ErrAlreadyInitialized) {
		t.Fatalf("init over a cluster: %v", err)
	}
	c.Restart(c.Nodes[0])
	if _, err := c.Nodes[0].Init(t.Context(), cluster.InitRequest{KeyHolders: 1, Threshold: 1}); !errors.Is(err,
		cluster.ErrAlreadyInitialized) {
		t.Fatalf("init over a restarted cluster: %v", err)
	}
}

// A removed node is disconnected immediately. The root key is rotated, because the node held a
// share of it.
func TestRemoveRotatesTheRoot(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: 4})
	gone := c.Nodes[3]
	if gone.IsLeader() {
		c.Transfer(gone, c.Nodes[0])
	}
	leader := c.Leader()
	before, _ := leader.Store().Cluster()
	c.Must(fsm.Command{
		Principal: "user/test",
		Body:      &fsm.MemberRemove{ID: gone.ID},
		Audits:    []fsm.Audit{{Action: "remove", Resource: "node/" + gone.ID, Decision: fsm.Allowed}},
	})
	c.Kill(gone)
	c.Await("the root key to be rotated", func() bool {
		cl, _ := c.Leader().Store().Cluster()
		return cl.RootGeneration == before.RootGeneration+1 && cl.Deal > before.Deal
	})
	c.AwaitReady()
	s := c.Leader().Status()
	if len(s.Members) != 3 || s.Threshold != 2 {
		t.Errorf("after the removal: %d members, threshold %d", len(s.Members), s.Threshold)
	}
	now, _ := c.Leader().Store().Cluster()
	for _, k := range c.Leader().Store().Keys() {
		if k.RootGeneration != now.RootGeneration {
			t.Errorf("key %s/%d is still wrapped by root generation %d", k.Purpose, k.Generation, k.RootGeneration)
		}
	}
	// After all nodes restart, both auto-unseal and the existing key holder shares recover the new
	// root key.
	for _, n := range c.Running() {
		c.Kill(n)
	}
	for _, n := range c.Nodes[:3] {
		c.Restart(n)
	}
	c.AwaitReady()
	// The removed node cannot connect, so it stays sealed.
	c.Restart(gone)
	c.Must(record("list"))
	if !gone.Status().Sealed {
		t.Error("a removed node unsealed")
	}
}

// A removed leader transfers leadership and drops its keys.
func TestRemovedLeaderDropsItsKeys(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	gone := c.Leader()
	c.Must(fsm.Command{
		Principal: "user/test", Body: &fsm.MemberRemove{ID: gone.ID},
		Audits: []fsm.Audit{{Action: "remove", Resource: "node/" + gone.ID, Decision: fsm.Allowed}},
	})
	c.Await("it to be sealed", func() bool { return gone.Status().Sealed })
	if gone.IsLeader() {
		t.Error("it leads")
	}
	c.Must(record("list"))
}

// When a cluster shrinks to one member, that member still rotates the root key, because the removed
// members' shares can recover the old key. The member gets no share of the new key, so key holders
// have to unseal the node.
func TestShrinkToOneRotatesTheRoot(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	last := c.Leader()
	c.Must(vault(t, last, "unused", 1))
	for _, n := range c.Nodes {
		if n == last {
			continue
		}
		before, _ := last.Store().Cluster()
		c.Must(fsm.Command{
			Principal: "user/test", Body: &fsm.MemberRemove{ID: n.ID},
			Audits: []fsm.Audit{{Action: "remove", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
		})
		c.Await("the root key to be rotated", func() bool {
			cl, _ := last.Store().Cluster()
			return cl.RootGeneration > before.RootGeneration
		})
		c.Kill(n)
	}
	c.Await("the last share to be destroyed", func() bool {
		held, err := last.HeldDeals()
		keys, keysErr := last.Seal.Keys(t.Context())
		return err == nil && keysErr == nil && len(held) == 0 && len(keys) == 1
	})
	cl, _ := last.Store().Cluster()
	if cl.Deal != 0 || cl.PendingDeal != 0 || len(last.Store().Deals()) != 0 {
		t.Errorf("a node set is left: %+v", cl)
	}
	for _, k := range last.Store().Keys() {
		if k.RootGeneration != cl.RootGeneration {
			t.Errorf("key %s/%d is still wrapped by root generation %d", k.Purpose, k.Generation, k.RootGeneration)
		}
	}
	if _, there := last.Store().Key("vault/unused", 1); there || last.Store().KeyGeneration("vault/unused") < 2 {
		t.Error("a vault that is empty keeps its old key, or has no new one")
	}
	c.Must(record("list"))
	c.Kill(last)
	c.Restart(last)
	c.Leader() // once the node leads, it has replayed its log
	for _, share := range c.Shares[:2] {
		if _, err := last.Keys().SubmitShare(t.Context(), text(t, share)); err != nil {
			t.Fatal(err)
		}
	}
	c.Await("key holders to have unsealed it", func() bool { return !last.Status().Sealed })
	c.Must(record("list"))
}
