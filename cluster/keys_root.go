package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// handRootOver gives the root key to every approved member that is sealed, after operators have entered their shares at
// this node. It never happens because a member asks: one node's word would then be as good as a quorum of shares.
func (c *KeyManager) handRootOver(ctx context.Context) {
	cl, _ := c.store.Cluster()
	var wg sync.WaitGroup
	for _, m := range c.store.Members() {
		if m.ID == c.cfg.ID || !trusted(m) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			if err := c.handRootTo(ctx, m, cl); err != nil && !errors.Is(err, errNotSealed) {
				c.log.Info("the root key was not handed over", "to", m.ID, "error", err)
			}
		})
	}
	wg.Wait()
}

var errNotSealed = errors.New("this member is not sealed")

func (c *KeyManager) handRootTo(ctx context.Context, m fsm.Member, cl fsm.Cluster) error {
	if err := c.checkMember(m); err != nil {
		return err
	}
	peer := c.peers.of(m.ID)
	status, err := peer.Status(ctx, &peerpb.StatusRequest{})
	if err != nil {
		return peerError(err)
	}
	if !status.Sealed {
		return errNotSealed
	}
	call, err := peer.CallKey(ctx, &peerpb.CallKeyRequest{})
	if err != nil {
		return peerError(err)
	}
	index, err := c.node.record(ctx, unsealedCommand(c.cfg.ID, m.ID, byHandOver, cl))
	if err != nil {
		return err
	}
	// The member may have been quarantined or removed, or the cluster sealed, since the checks above.
	if now, ok := c.store.Member(m.ID); !ok || !trusted(now) || !bytes.Equal(now.Key, m.Key) {
		return fmt.Errorf("%s is not an approved member any more: %w", m.ID, ErrNotAllowed)
	} else if err := c.checkMember(now); err != nil {
		return err
	}
	if now, _ := c.store.Cluster(); now.Sealed {
		return ErrSealed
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
		return peerError(err)
	}
	c.log.Info("handed the root key over", "to", m.ID)
	return nil
}

// takeRoot takes the root key from a member. Whether it is the cluster's is decided by the fingerprint in the replicated
// state, and by MACs under keys that only the right root key opens.
func (c *KeyManager) takeRoot(ctx context.Context, from fsm.Member, req *peerpb.TakeRootRequest) error {
	if err := c.store.WaitApplied(ctx, req.Index); err != nil {
		return err
	}
	cl, ok := c.store.Cluster()
	if !ok {
		return ErrNotInitialised
	}
	if !c.sealed() {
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
	ring, err := openRing(root, cl, storedKeys(c.store))
	if err != nil {
		root.Wipe()
		return err
	}
	if err := verifyMAC(ring, cl, from, from.MAC); err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("member %s: %w", from.ID, err)
	}
	return c.takeKeys(ctx, ring, root, cl, req.Index)
}
