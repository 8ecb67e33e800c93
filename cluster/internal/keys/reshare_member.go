package keys

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// HeldShares returns the numbers of the deals (sets of Shamir shares) for which this node can
// decrypt its share.
func (km *Manager) HeldShares(ctx context.Context) ([]uint64, error) {
	numbers, err := km.Shares.Deals()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(numbers, func(number uint64) bool {
		stored, ok := km.store.Deal(number)
		if !ok {
			// The deal is not in the state. Either this node has not applied its record yet, or the
			// record was deleted.
			return false
		}
		deal, err := parseDeal(stored)
		return err == nil && !km.Shares.canOpen(ctx, number, deal)
	}), nil
}

// StoreShare stores this node's share of a deal (a set of Shamir shares), and returns a proof that
// the node can read the share back. The sender must be the leader, and the share must match the
// deal proposed in the log.
func (km *Manager) StoreShare(ctx context.Context, from fsm.Member, req *peerpb.StoreShareRequest) ([]byte, error) {
	if from.ID != km.replica.Leader().ID || !replica.IsTrusted(from) {
		return nil, fmt.Errorf("%s does not lead: %w", from.ID, replica.ErrNotAllowed)
	}
	if len(req.Nonce) != 32 {
		return nil, replica.ErrNotAllowed
	}
	if err := km.store.WaitApplied(ctx, req.Deal); err != nil {
		return nil, err
	}
	cl, _ := km.store.Cluster()
	stored, ok := km.store.Deal(req.Deal)
	if !ok || cl.PendingDeal != req.Deal {
		return nil, fmt.Errorf("reshare %d is not in progress: %w", req.Deal, replica.ErrNotAllowed)
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return nil, err
	}
	key, err := km.calls.take(req.CallKey, from.ID)
	if err != nil {
		return nil, err
	}
	plain, err := key.Open(req.Sealed, dealInfo(cl.ID, req.Deal, km.cfg.ID))
	if err != nil {
		return nil, err
	}
	defer plain.Wipe()
	share, known, err := decodeSharePayload(plain.Reveal())
	if err != nil {
		return nil, err
	}
	defer share.Wipe()
	if err := deal.Check(share); err != nil {
		return nil, err
	}
	if i := int(share.Index) - 1; i >= len(stored.Members) || stored.Members[i] != km.cfg.ID {
		return nil, fmt.Errorf("share %d belongs to another member: %w", share.Index, replica.ErrNotAllowed)
	}
	// Save the list of members that may request the share. This node needs the list after a
	// restart, so the list must be on disk before the node confirms that it holds the share.
	err = km.saveVerifiedMembers(ctx)
	if errors.Is(err, replica.ErrSealed) {
		err = km.known.storeDealerList(ctx, cl, req.Deal, known)
	}
	if err != nil {
		return nil, err
	}
	back, err := km.Shares.Put(ctx, req.Deal, deal, share)
	if err != nil {
		return nil, err
	}
	defer back.Wipe()
	return shares.Prove(back, req.Nonce, req.Deal, km.cfg.ID), nil
}

// encodeSharePayload encodes the message in which the leader gives a member its Shamir share. The
// message has the length of the share (2 bytes), the share, and a JSON list of members. While the
// recipient is sealed, it may send the share only to those members.
func encodeSharePayload(share []byte, known []knownMember) ([]byte, error) {
	list, err := json.Marshal(known)
	if err != nil {
		return nil, err
	}
	b := binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(share)+len(list)), uint16(len(share)))
	return append(append(b, share...), list...), nil
}

func decodeSharePayload(b []byte) (share shares.Share, known []knownMember, err error) {
	if len(b) < 2 || len(b) < 2+int(binary.BigEndian.Uint16(b)) {
		return share, nil, shares.ErrFormat
	}
	size := 2 + int(binary.BigEndian.Uint16(b))
	if err := json.Unmarshal(b[size:], &known); err != nil {
		return share, nil, fmt.Errorf("decode the members of a share set: %w", err)
	}
	return share, known, share.UnmarshalBinary(b[2:size])
}

// RetireShares destroys this node's shares of deals (sets of Shamir shares) that were aborted or
// retired. It keeps all other shares, including those of deals that this node has not applied yet.
func (km *Manager) RetireShares() {
	cl, ok := km.store.Cluster()
	if !ok {
		return
	}
	numbers, err := km.Shares.Deals()
	if err != nil {
		km.log.Error("share files", "error", err)
		return
	}
	applied := km.store.Position().Index
	for _, number := range numbers {
		if number == cl.Deal || number == cl.PendingDeal || number > applied {
			continue
		}
		if _, known := km.store.Deal(number); known && number >= cl.RetiredBelow {
			continue
		}
		if err := km.Shares.destroy(km.replica.Ctx, number); err != nil && !errors.Is(err, fs.ErrNotExist) {
			km.log.Warn("an old share was not destroyed; the next change tries again", "share_set", number, "error", err)
			continue
		}
		km.log.Info("destroyed an old share", "share_set", number)
	}
	km.sweepShares(cl)
}

// sweepShares destroys HSM keys that are left over from deleted share files. It runs once per
// reshare, after all earlier shares have been retired. It does nothing if this node cannot read its
// current share. In that case the disk with the share files may merely be unmounted, and the keys
// may still be needed.
func (km *Manager) sweepShares(cl fsm.Cluster) {
	if cl.Deal == 0 || cl.PendingDeal != 0 || cl.RetiredBelow != cl.Deal || km.Shares.swept == cl.Deal {
		return
	}
	if held, err := km.HeldShares(km.replica.Ctx); err != nil || !slices.Contains(held, cl.Deal) {
		return
	}
	var keep []shares.DealID
	for _, stored := range km.store.Deals() {
		deal, err := parseDeal(stored)
		if err != nil {
			km.log.Warn("a share set of the state cannot be read; no HSM keys are destroyed", "error", err)
			return
		}
		keep = append(keep, deal.ID)
	}
	destroyed, err := km.Shares.sweep(km.replica.Ctx, keep)
	if err != nil {
		km.log.Warn("HSM keys of abandoned share sets stay; the next change tries again", "error", err)
		return
	}
	km.Shares.swept = cl.Deal
	if len(destroyed) > 0 {
		km.log.Info("destroyed HSM keys of abandoned share sets", "keys", destroyed)
	}
}
