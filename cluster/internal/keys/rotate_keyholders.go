package keys

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Key holder shares are rotated in two steps. First the new shares are encrypted to the key
// holders' public keys (age recipients) and stored. Then the key holders confirm that they can
// decrypt their shares. After threshold+1 confirmations, the leader activates the new shares. It
// also requests a root key rotation, because the old shares can still recover the current root key.
//
// The old shares stay valid until the new ones are activated, even across crashes. A rotation that
// has not been confirmed can be aborted.

// ErrNoRecipients means that the cluster has no age recipients (public keys) on file for its
// key holders.
var ErrNoRecipients = errors.New("the cluster does not know its key holders' age recipients: name them (--key-holder)")

// KeyHoldersBody generates new key holder shares and returns the record that stores them. An empty
// recipient list keeps the current key holders, and a threshold of 0 keeps the current threshold.
// The caller authorizes and proposes the record.
func (km *Manager) KeyHoldersBody(recipients []string, threshold int) (body fsm.KeyHoldersPropose, err error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return body, replica.ErrNotInitialized
	}
	ring, err := km.Keyring()
	if err != nil {
		return body, err
	}
	// make sure that the list of key holders in the cluster record was not tampered with
	if err := verifyCluster(ring, cl); err != nil {
		return body, err
	}
	old, err := KeyHolderDeal(cl)
	if err != nil {
		return body, err
	}
	if len(recipients) == 0 {
		recipients = cl.KeyHolderRecipients
	}
	if len(recipients) == 0 {
		return body, ErrNoRecipients
	}
	if threshold == 0 {
		threshold = int(old.Threshold)
	}
	seed, deal, list, err := shares.Split(cl.ID, shares.KeyHolderSet, threshold, len(recipients))
	if err != nil {
		return body, err
	}
	defer seed.Wipe()
	defer WipeShares(list)
	key, err := keyring.KeyHolderKey(seed)
	if err != nil {
		return body, err
	}
	set := fsm.KeyHolderSet{Key: key.Public(), Recipients: recipients, Threshold: threshold}
	if set.Deal, err = deal.MarshalBinary(); err != nil {
		return body, err
	}
	for i, share := range list {
		to, err := shares.ParseRecipient(recipients[i])
		if err != nil {
			return body, fmt.Errorf("key holder %d: %w", i+1, err)
		}
		file, err := share.Encrypt(to)
		if err != nil {
			return body, err
		}
		code, err := share.Confirmation()
		if err != nil {
			return body, err
		}
		proof := sha256.Sum256(code)
		set.Files, set.Proofs = append(set.Files, file), append(set.Proofs, proof[:])
	}
	if set.MAC, err = replica.ComputeMAC(ring, cl, set); err != nil {
		return body, err
	}
	return fsm.KeyHoldersPropose{Set: set}, nil
}

// commitKeyHolders activates the pending key holder shares once enough key holders have confirmed
// them.
func (r *rotator) commitKeyHolders(ctx context.Context) error {
	next, _ := r.store.KeyHolderSets()
	if next == nil || next.Confirmations() < next.RequiredConfirmations() {
		return nil
	}
	index := r.store.Index(fsm.ObjCluster)
	cl, _ := r.store.Cluster()
	ring, err := r.Keyring()
	if err != nil {
		return err
	}
	if err := errors.Join(verifyCluster(ring, cl), replica.VerifyMAC(ring, cl, next, next.MAC)); err != nil {
		return fmt.Errorf("the key holders' new shares: %w", err)
	}
	var deal shares.Deal
	if err := deal.UnmarshalBinary(next.Deal); err != nil {
		return err
	}
	body := fsm.KeyHoldersCommit{Deal: next.Deal}
	err = r.withRoot(func(root keyring.Root, generation uint32) error {
		body.KeyHolderRoot, err = keyring.SealForKeyHolders(next.Key, root, keyring.Context{
			Cluster: cl.ID, Generation: generation, Deal: deal.ID,
		})
		return err
	})
	if err != nil {
		return err
	}
	cl.KeyHolderDeal, cl.KeyHolderKey, cl.KeyHolderRoot = next.Deal, next.Key, body.KeyHolderRoot
	cl.KeyHolderRecipients = next.Recipients
	if body.MAC, err = replica.ComputeMAC(ring, cl, cl); err != nil {
		return err
	}
	_, err = r.term.ProposeOn(ctx, []fsm.Read{{Object: fsm.ObjCluster, Index: index}}, &body, fsm.Audit{
		Action: "key-holders.commit", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("%s confirmed=%d", next.Describe(), next.Confirmations()),
	})
	if err != nil {
		return fmt.Errorf("activate the new key holder shares: %w", err)
	}
	r.log.Info("activated the new key holder shares", "key_holders", len(next.Recipients), "threshold", next.Threshold)
	return nil
}
