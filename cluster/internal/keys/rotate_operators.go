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

// New shares for the operators come into force in two steps. First they are encrypted to the operators' recipients and stored.
// Then operators confirm that they can read their shares. When one more than the threshold have, the leader puts the new shares
// in force and asks for a new root key, because the old shares open the present one for ever.
//
// Until then the old shares open the cluster, whatever crashes. A set that nobody confirms can be dropped.

// ErrNoRecipients says that this cluster does not know its operators' recipients.
var ErrNoRecipients = errors.New("the cluster does not know its operators' age recipients: name them (--operator)")

// OperatorsBody makes new operators' shares and the record that stores them. Without recipients, the present operators get new
// shares. Threshold 0 keeps the present threshold. The caller authorises and proposes the record.
func (c *Manager) OperatorsBody(recipients []string, threshold int) (body fsm.OperatorsPropose, err error) {
	cl, ok := c.store.Cluster()
	if !ok {
		return body, replica.ErrNotInitialised
	}
	ring, err := c.Keyring()
	if err != nil {
		return body, err
	}
	if err := verifyCluster(ring, cl); err != nil { // it names the recipients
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

// commitOperators puts a set in force that enough operators have confirmed.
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
		body.OperatorRoot, err = keyring.SealForOperators(next.Key, root, keyring.Context{Cluster: cl.ID, Generation: generation, Deal: deal.ID})
		return err
	})
	if err != nil {
		return err
	}
	cl.OperatorDeal, cl.OperatorKey, cl.OperatorRoot, cl.OperatorRecipients = next.Deal, next.Key, body.OperatorRoot, next.Recipients
	if body.MAC, err = replica.ComputeMAC(ring, cl, cl); err != nil {
		return err
	}
	_, err = r.term.ProposeOn(ctx, []fsm.Read{{Object: fsm.ObjCluster, Index: index}}, &body, fsm.Audit{
		Action: "operators.commit", Resource: "cluster", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("operators=%d threshold=%d confirmed=%d", len(next.Recipients), next.Threshold, next.Confirmations()),
	})
	if err != nil {
		return fmt.Errorf("put the operators' new shares in force: %w", err)
	}
	r.log.Info("the operators' new shares are in force", "operators", len(next.Recipients), "threshold", next.Threshold)
	return nil
}
