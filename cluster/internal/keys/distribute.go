package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// DistributeRootKey gives the root key to every approved member that is sealed, after operators have entered their shares at
// this node. It never happens because a member asks: one node's word would then be as good as a quorum of shares.
func (c *Manager) DistributeRootKey(ctx context.Context) {
	cl, _ := c.store.Cluster()
	var wg sync.WaitGroup
	for _, m := range c.store.Members() {
		if m.ID == c.cfg.ID || !replica.IsTrusted(m) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			if err := c.sendRootKey(ctx, m, cl); err != nil && !errors.Is(err, errNotSealed) {
				c.log.Info("the root key was not handed over", "to", m.ID, "error", err)
			}
		})
	}
	wg.Wait()
}

var errNotSealed = errors.New("this member is not sealed")

func (c *Manager) sendRootKey(ctx context.Context, m fsm.Member, cl fsm.Cluster) error {
	if err := c.VerifyMember(m); err != nil {
		return err
	}
	peer := c.peers.Client(m.ID)
	status, err := peer.Status(ctx, &peerpb.StatusRequest{})
	if err != nil {
		return replica.FromStatusError(err)
	}
	if !status.Sealed {
		return errNotSealed
	}
	call, err := peer.CallKey(ctx, &peerpb.CallKeyRequest{})
	if err != nil {
		return replica.FromStatusError(err)
	}
	index, err := c.commit(ctx, unsealedCommand(c.cfg.ID, m.ID, MethodRootTransfer, cl))
	if err != nil {
		return err
	}
	// The member may have been quarantined or removed, or the cluster sealed, since the checks above.
	if now, ok := c.store.Member(m.ID); !ok || !replica.IsTrusted(now) || !bytes.Equal(now.Key, m.Key) {
		return fmt.Errorf("%s is not an approved member any more: %w", m.ID, replica.ErrNotAllowed)
	} else if err := c.VerifyMember(now); err != nil {
		return err
	}
	if now, _ := c.store.Cluster(); now.Sealed {
		return replica.ErrSealed
	}
	var sealed []byte
	err = c.withRoot(func(root keyring.Root, generation uint32) error {
		sealed, err = keyring.SealRootTo(call.PublicKey, root, keyring.Context{Cluster: cl.ID, Generation: generation}, m.ID)
		return err
	})
	if err != nil {
		return err
	}
	if _, err := peer.TakeRoot(ctx, &peerpb.TakeRootRequest{CallKey: call.Id, Sealed: sealed, Index: index}); err != nil {
		return replica.FromStatusError(err)
	}
	c.log.Info("handed the root key over", "to", m.ID)
	return nil
}

// ReceiveRootKey takes the root key from a member. Whether it is the cluster's is decided by the fingerprint in the replicated
// state, and by MACs under keys that only the right root key opens.
func (c *Manager) ReceiveRootKey(ctx context.Context, from fsm.Member, req *peerpb.TakeRootRequest) error {
	if err := c.store.WaitApplied(ctx, req.Index); err != nil {
		return err
	}
	cl, ok := c.store.Cluster()
	if !ok {
		return replica.ErrNotInitialised
	}
	if !c.Sealed() {
		return nil
	}
	key, err := c.calls.take(req.CallKey, from.ID)
	if err != nil {
		return err
	}
	root, err := keyring.OpenRoot(key, req.Sealed, keyring.Context{Cluster: cl.ID, Generation: cl.RootGeneration}, c.cfg.ID)
	if err != nil {
		return err
	}
	ring, err := OpenKeyring(root, cl, KeyLoader(c.store))
	if err != nil {
		root.Wipe()
		return err
	}
	if err := replica.VerifyMAC(ring, cl, from, from.MAC); err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("member %s: %w", from.ID, err)
	}
	return c.activateKeys(ctx, ring, root, cl, req.Index)
}
