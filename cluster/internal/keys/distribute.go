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

// DistributeRootKey sends the root key to every trusted member that is sealed. It runs after key
// holders have unsealed this node. The key is pushed, never requested, so that an attacker cannot
// use a stolen node to ask for it.
func (km *Manager) DistributeRootKey(ctx context.Context) {
	cl, _ := km.store.Cluster()
	var wg sync.WaitGroup
	for _, m := range km.store.Members() {
		if m.ID == km.cfg.ID || !replica.IsTrusted(m) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			if err := km.sendRootKey(ctx, m, cl); err != nil && !errors.Is(err, errNotSealed) {
				km.log.Info("failed to send the root key", "to", m.ID, "error", err)
			}
		})
	}
	wg.Wait()
}

var errNotSealed = errors.New("this member is not sealed")

func (km *Manager) sendRootKey(ctx context.Context, m fsm.Member, cl fsm.Cluster) error {
	if err := km.VerifyMember(m); err != nil {
		return err
	}
	peer := km.peers.Client(m.ID)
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
	index, err := km.commit(ctx, unsealedCommand(km.cfg.ID, m.ID, MethodRootTransfer, cl))
	if err != nil {
		return err
	}
	// Repeat the checks above. In the meantime, the member may have been quarantined or removed, or
	// the cluster may have been sealed.
	if now, ok := km.store.Member(m.ID); !ok || !replica.IsTrusted(now) || !bytes.Equal(now.Key, m.Key) {
		return fmt.Errorf("%s is not an approved member any more: %w", m.ID, replica.ErrNotAllowed)
	} else if err := km.VerifyMember(now); err != nil {
		return err
	}
	if now, _ := km.store.Cluster(); now.Sealed {
		return replica.ErrSealed
	}
	var sealed []byte
	err = km.withRoot(func(root keyring.Root, generation uint32) error {
		sealed, err = keyring.SealRootTo(call.PublicKey, root, keyring.Context{Cluster: cl.ID, Generation: generation},
			m.ID)
		return err
	})
	if err != nil {
		return err
	}
	if _, err := peer.TakeRoot(ctx, &peerpb.TakeRootRequest{
		CallKey: call.Id, Sealed: sealed, Index: index,
	}); err != nil {
		return replica.FromStatusError(err)
	}
	km.log.Info("sent the root key", "to", m.ID)
	return nil
}

// ReceiveRootKey unseals this node with a root key sent by another member. To authenticate the key,
// it compares the key's fingerprint with the replicated state, and uses the key to verify stored
// MACs.
func (km *Manager) ReceiveRootKey(ctx context.Context, from fsm.Member, req *peerpb.TakeRootRequest) error {
	if err := km.store.WaitApplied(ctx, req.Index); err != nil {
		return err
	}
	cl, ok := km.store.Cluster()
	if !ok {
		return replica.ErrNotInitialized
	}
	if !km.Sealed() {
		return nil
	}
	key, err := km.calls.take(req.CallKey, from.ID)
	if err != nil {
		return err
	}
	root, err := keyring.OpenRoot(key, req.Sealed, keyring.Context{
		Cluster: cl.ID, Generation: cl.RootGeneration,
	}, km.cfg.ID)
	if err != nil {
		return err
	}
	ring, err := OpenKeyring(root, cl, KeyLoader(km.store))
	if err != nil {
		root.Wipe()
		return err
	}
	if err := replica.VerifyMAC(ring, cl, from, from.MAC); err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("member %s: %w", from.ID, err)
	}
	return km.activateKeys(ctx, ring, root, cl, req.Index)
}
