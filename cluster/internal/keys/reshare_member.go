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

// HeldShares lists the deals of which this node can open its share.
func (c *Manager) HeldShares(ctx context.Context) ([]uint64, error) {
	numbers, err := c.Shares.Deals()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(numbers, func(number uint64) bool {
		stored, ok := c.store.Deal(number)
		if !ok {
			return false // not known here yet, or no more
		}
		deal, err := parseDeal(stored)
		return err == nil && !c.Shares.canOpen(ctx, number, deal)
	}), nil
}

// StoreShare stores this node's share of a deal and proves that it can open it. The share has to match the deal that was
// proposed in the log, whoever sends it.
func (c *Manager) StoreShare(ctx context.Context, from fsm.Member, req *peerpb.StoreShareRequest) ([]byte, error) {
	if from.ID != c.replica.Leader().ID || !replica.IsTrusted(from) {
		return nil, fmt.Errorf("%s does not lead: %w", from.ID, replica.ErrNotAllowed)
	}
	if len(req.Nonce) != 32 {
		return nil, replica.ErrNotAllowed
	}
	if err := c.store.WaitApplied(ctx, req.Deal); err != nil {
		return nil, err
	}
	cl, _ := c.store.Cluster()
	stored, ok := c.store.Deal(req.Deal)
	if !ok || cl.PendingDeal != req.Deal {
		return nil, fmt.Errorf("deal %d is not under way: %w", req.Deal, replica.ErrNotAllowed)
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return nil, err
	}
	key, err := c.calls.take(req.CallKey, from.ID)
	if err != nil {
		return nil, err
	}
	plain, err := key.Open(req.Sealed, dealInfo(cl.ID, req.Deal, c.cfg.ID))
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
	if i := int(share.Index) - 1; i >= len(stored.Members) || stored.Members[i] != c.cfg.ID {
		return nil, fmt.Errorf("share %d belongs to another member: %w", share.Index, replica.ErrNotAllowed)
	}
	// A node that proves a share must also know, when it starts sealed, to which members it may give it.
	err = c.saveVerifiedMembers(ctx)
	if errors.Is(err, replica.ErrSealed) {
		err = c.known.storeDealerList(ctx, cl, req.Deal, known)
	}
	if err != nil {
		return nil, err
	}
	back, err := c.Shares.Put(ctx, req.Deal, deal, share)
	if err != nil {
		return nil, err
	}
	defer back.Wipe()
	return shares.Prove(back, req.Nonce, req.Deal, c.cfg.ID), nil
}

// encodeSharePayload is what the leader sends to a member: the length of the share (2 bytes), the share, and as JSON the members that it may
// give the share to while it is sealed.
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
		return share, nil, fmt.Errorf("decode the members of a deal: %w", err)
	}
	return share, known, share.UnmarshalBinary(b[2:size])
}

// RetireShares destroys this node's shares of deals that were aborted or retired. A share stays while its deal is in force, is
// being dealt, was in force and is not retired, or is not known here yet.
func (c *Manager) RetireShares() {
	cl, ok := c.store.Cluster()
	if !ok {
		return
	}
	numbers, err := c.Shares.Deals()
	if err != nil {
		c.log.Error("share files", "error", err)
		return
	}
	applied := c.store.Position().Index
	for _, number := range numbers {
		if number == cl.Deal || number == cl.PendingDeal || number > applied {
			continue
		}
		if _, known := c.store.Deal(number); known && number >= cl.RetiredBelow {
			continue
		}
		if err := c.Shares.destroy(c.replica.Ctx, number); err != nil && !errors.Is(err, fs.ErrNotExist) {
			c.log.Warn("an old share was not destroyed; the next change tries again", "deal", number, "error", err)
			continue
		}
		c.log.Info("destroyed an old share", "deal", number)
	}
	c.sweepShares(cl)
}

// sweepShares destroys HSM keys without a share file. It does so once for each deal, when that deal has replaced all before it
// and this node can open its share of it. Until then the share folder may be lost, or a disk that is not mounted.
func (c *Manager) sweepShares(cl fsm.Cluster) {
	if cl.Deal == 0 || cl.PendingDeal != 0 || cl.RetiredBelow != cl.Deal || c.Shares.swept == cl.Deal {
		return
	}
	if held, err := c.HeldShares(c.replica.Ctx); err != nil || !slices.Contains(held, cl.Deal) {
		return
	}
	var keep []shares.DealID
	for _, stored := range c.store.Deals() {
		deal, err := parseDeal(stored)
		if err != nil {
			c.log.Warn("a deal of the state cannot be read; no HSM keys are destroyed", "error", err)
			return
		}
		keep = append(keep, deal.ID)
	}
	destroyed, err := c.Shares.sweep(c.replica.Ctx, keep)
	if err != nil {
		c.log.Warn("HSM keys of abandoned deals stay; the next change tries again", "error", err)
		return
	}
	c.Shares.swept = cl.Deal
	if len(destroyed) > 0 {
		c.log.Info("destroyed HSM keys of abandoned deals", "keys", destroyed)
	}
}
