package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

// MarkDestroyed records that a fault is about to destroy a node's disk. It returns false if the
// cluster cannot tolerate losing another node. In that case, the caller must not destroy the disk.
func (c *Cluster) MarkDestroyed(n *Node, how string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.destroyed[n] == "" && len(c.destroyed) >= (len(c.Nodes)-1)/2 {
		return false
	}
	c.destroyed[n] = how
	return true
}

// UnmarkDestroyed undoes MarkDestroyed.
func (c *Cluster) UnmarkDestroyed(n *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.destroyed, n)
}

// Destroyed returns the nodes that ReplaceDestroyed has to replace.
func (c *Cluster) Destroyed() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	var list []*Node
	for _, n := range c.Nodes {
		if c.destroyed[n] != "" {
			list = append(list, n)
		}
	}
	return list
}

// ReplaceDestroyed replaces every node with a destroyed disk. The new node starts without data and
// joins under the same name.
func (c *Cluster) ReplaceDestroyed(ctx context.Context) error {
	for _, n := range c.Destroyed() {
		if err := c.Replace(ctx, n, false); err != nil {
			return fmt.Errorf("replace %s (%s): %w", n.Name, c.destroyed[n], err)
		}
		c.UnmarkDestroyed(n)
	}
	return nil
}

// Replace replaces a node whose disk was destroyed, following the documented procedure: the node is
// removed, and joins again under its old name. If newKey is true, the node gets a new identity key.
// Replace can be retried after a failure.
func (c *Cluster) Replace(ctx context.Context, n *Node, newKey bool) error {
	if err := n.Stop(syscall.SIGKILL); err != nil {
		return err
	}
	if err := c.Remove(ctx, n); err != nil {
		return err
	}
	if err := errors.Join(c.Wipe(n, newKey), os.RemoveAll(n.Path("join-token"))); err != nil {
		return err
	}
	n.ForbidExit()
	if err := n.Start(); err != nil {
		return err
	}
	if err := c.admit(ctx, n); err != nil {
		return err
	}
	return c.awaitVoter(ctx, n)
}

func (c *Cluster) awaitVoter(ctx context.Context, n *Node) error {
	return Await(ctx, n.Name+" is a voter with a share", func(ctx context.Context) error {
		m, err := c.Member(ctx, n)
		if err == nil && (m == nil || !m.GetVoter() || !m.GetHoldsShare() || m.GetQuarantined()) {
			err = fmt.Errorf("it is %v", m)
		}
		return err
	})
}

// Promote makes a demoted node a voter again, and waits until the node holds a share of the root
// key.
func (c *Cluster) Promote(ctx context.Context, n *Node) error {
	err := Await(ctx, n.Name+" is promoted", func(ctx context.Context) error {
		m, err := c.Member(ctx, n)
		if err != nil || m.GetVoter() && !m.GetNonVoter() {
			return err
		}
		_, err = c.Admin.Cluster().Promote(ctx, &hizov1.PromoteRequest{Node: n.Name})
		return err
	})
	if err != nil {
		return err
	}
	return c.awaitVoter(ctx, n)
}

// LiftQuarantine releases a node from quarantine, and waits until the node is a voter and holds a
// share of the root key.
func (c *Cluster) LiftQuarantine(ctx context.Context, n *Node) error {
	err := Await(ctx, n.Name+" is out of quarantine", func(ctx context.Context) error {
		m, err := c.Member(ctx, n)
		if err != nil || !m.GetQuarantined() {
			return err
		}
		_, err = c.Admin.Cluster().Quarantine(ctx, &hizov1.QuarantineRequest{Node: n.Name, Lift: true})
		return err
	})
	if err != nil {
		return err
	}
	return c.awaitVoter(ctx, n)
}

// Remove removes a node from the cluster. It returns nil if the node is not a member.
func (c *Cluster) Remove(ctx context.Context, n *Node) error {
	return Await(ctx, n.Name+" is removed", func(ctx context.Context) error {
		if m, err := c.Member(ctx, n); err != nil || m == nil {
			return err
		}
		_, err := c.Admin.Cluster().Remove(ctx, &hizov1.RemoveRequest{Node: n.Name})
		return err
	})
}

// SetMemberCleanup makes the cluster remove members that have been unreachable for the given
// duration. A duration of 0 disables removal.
func (c *Cluster) SetMemberCleanup(ctx context.Context, after time.Duration) error {
	return Await(ctx, "clean-up is set", func(ctx context.Context) error {
		_, err := c.Admin.Cluster().SetMembership(ctx,
			&hizov1.SetMembershipRequest{CleanUpAfterMs: new(after.Milliseconds())})
		return err
	})
}

// MarkNonMembers marks every node that was removed from the cluster as destroyed. ReplaceDestroyed
// will then replace those nodes.
func (c *Cluster) MarkNonMembers(ctx context.Context) error {
	return Await(ctx, "the members are known", func(ctx context.Context) error {
		list, err := c.Admin.Cluster().Members(ctx, &hizov1.MembersRequest{})
		if err != nil {
			return err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, n := range c.Nodes {
			if !slices.ContainsFunc(list.GetMembers(), func(m *hizov1.Member) bool { return m.GetId() == n.Name }) {
				c.destroyed[n] = "not a member"
			}
		}
		return nil
	})
}

// Member returns the cluster's membership entry for a node, or nil if the node is not a member.
func (c *Cluster) Member(ctx context.Context, n *Node) (*hizov1.Member, error) {
	list, err := c.Admin.Cluster().Members(ctx, &hizov1.MembersRequest{})
	if err != nil {
		return nil, err
	}
	for _, m := range list.GetMembers() {
		if m.GetId() == n.Name {
			return m, nil
		}
	}
	return nil, nil
}

// Wipe deletes a stopped node's data, and configures the node to join the cluster at its next
// start. If newKey is true, the node also gets a new SoftHSM token and thus a new identity key. The
// old join token file is kept.
func (c *Cluster) Wipe(n *Node, newKey bool) error {
	entries, err := os.ReadDir(n.Data())
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := os.RemoveAll(filepath.Join(n.Data(), e.Name())); err != nil {
			return err
		}
	}
	if err := n.InvalidateCache(); err != nil {
		return err
	}
	if newKey && c.HSM == "softhsm" {
		if err := os.RemoveAll(n.Path("hsm")); err != nil {
			return err
		}
		if _, err := softhsm.Provision(n.Path("hsm"), "hizo-"+n.Name); err != nil {
			return err
		}
	}
	config, err := os.ReadFile(n.Path("config.yaml"))
	if err != nil || bytes.Contains(config, []byte("join:")) {
		return err
	}
	return os.WriteFile(n.Path("config.yaml"), append(config, "join: {token_file: \""+n.Path("join-token")+"\"}\n"...),
		0o600)
}

// admit gives a join token to a node that is waiting to join, and then approves the node as a
// member.
func (c *Cluster) admit(ctx context.Context, n *Node) error {
	given := false
	return Await(ctx, n.Name+" is approved", func(ctx context.Context) error {
		identity, err := os.ReadFile(n.Path("data", "identity"))
		if err != nil {
			return err
		}
		key := strings.TrimSpace(string(identity))
		if !given {
			token, err := c.Admin.Cluster().CreateJoinToken(ctx,
				&hizov1.JoinTokenRequest{Node: n.Name, KeyFingerprint: key})
			if err != nil {
				return err
			}
			if err := os.WriteFile(n.Path("join-token"), []byte(token.GetToken()+"\n"), 0o600); err != nil {
				return err
			}
			given = true
		}
		_, err = c.Admin.Cluster().Approve(ctx, &hizov1.ApproveRequest{Node: n.Name, KeyFingerprint: key})
		return err
	})
}
