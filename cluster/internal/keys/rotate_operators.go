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

// Operator shares are rotated in two steps. First the new shares are encrypted to the operators'
// age recipients and stored. Then the operators confirm that they can read them. After threshold+1
// confirmations, the leader activates the new shares and requests a root key rotation, because the
// old shares can always recover the current root key.
//
// Until then the old shares stay valid, even across crashes. An unconfirmed set can be aborted.

// ErrNoRecipients means that the cluster has no age recipients (public keys) on file for its
// operators.
var ErrNoRecipients = errors.New("the cluster does not know its operators' age recipients: name them (--operator)")

// OperatorsBody generates new operator shares and returns the record that stores them. An empty
// recipient list keeps the current operators, and a threshold of 0 keeps the current threshold. The
// caller authorizes and proposes the record.
func (km *Manager) OperatorsBody(recipients []string, threshold int) (body fsm.OperatorsPropose, err error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return body, replica.ErrNotInitialized
	}
	ring, err := km.Keyring()
	if err != nil {
		return body, err
	}
	if err := verifyCluster(ring, cl); err != nil { // the cluster record lists the recipients, so verify its MAC
		return body, err
	}
	old, err := OperatorDeal(cl)
	if err != nil {
		return body, err
	}
	if len(recipients) == 0 {
		recipients = cl.OperatorRecipients
	}
	if len(recipients) == 0 {
		return body, ErrNoRecipients
	}
	if threshold == 0 {
		threshold = int(old.Threshold)
	}
	seed, deal, list, err := shares.Split(cl.ID, shares.OperatorSet, threshold, len(recipients))
	if err != nil {
		return body, err
	}
	defer seed.Wipe()
	defer WipeShares(list)
	key, err := keyring.OperatorKey(seed)
	if err != nil {
		return body, err
	}
	set := fsm.OperatorSet{Key: key.Public(), Recipients: recipients, Threshold: threshold}
	if set.Deal, err = deal.MarshalBinary(); err != nil {
		return body, err
	}
	for i, share := range list {
		to, err := shares.ParseRecipient(recipients[i])
		if err != nil {
			return body, fmt.Errorf("operator %d: %w", i+1, err)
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
	return fsm.OperatorsPropose{Set: set}, nil
}

// commitOperators activates the pending operator shares once enough operators have confirmed them.
func (r *rotator) commitOperators(ctx context.Context) error {
	next, _ := r.store.OperatorSets()
	if next == nil || next.Confirmations() < next.RequiredConfirmations() {
		return nil
	}
	cl, _ := r.store.Cluster()
	index := r.store.Index(fsm.ObjCluster)
	ring, err := r.Keyring()
	if err != nil {
		return err
	}
	if err := errors.Join(verifyCluster(ring, cl), replica.VerifyMAC(ring, cl, next, next.MAC)); err != nil {
		return fmt.Errorf("the operators' new shares: %w", err)
	}
	var deal shares.Deal
	if err := deal.UnmarshalBinary(next.Deal); err != nil {
		return err
	}
	body := fsm.OperatorsCommit{Deal: next.Deal}
	err = r.withRoot(func(root keyring.Root, generation uint32) error {
		body.OperatorRoot, err = keyring.SealForOperators(next.Key, root, keyring.Context{
			Cluster: cl.ID, Generation: generation, Deal: deal.ID,
		})
		return err
	})
	if err != nil {
		return err
	}
	cl.OperatorDeal, cl.OperatorKey, cl.OperatorRoot, cl.OperatorRecipients = next.Deal, next.Key, body.OperatorRoot,
		next.Recipients
	if body.MAC, err = replica.ComputeMAC(ring, cl, cl); err != nil {
		return err
	}
	_, err = r.term.ProposeOn(ctx, []fsm.Read{{Object: fsm.ObjCluster, Index: index}}, &body, fsm.Audit{
		Action: "operators.commit", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("operators=%d threshold=%d confirmed=%d", len(next.Recipients), next.Threshold,
			next.Confirmations()),
	})
	if err != nil {
		return fmt.Errorf("activate the new operator shares: %w", err)
	}
	r.log.Info("activated the new operator shares", "operators", len(next.Recipients), "threshold", next.Threshold)
	return nil
}
