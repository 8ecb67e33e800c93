package keys

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// keyHolderShareTTL is how long an incomplete manual unseal keeps the entered shares in memory.
const keyHolderShareTTL = 15 * time.Minute

// keyHolderShares are the shares that key holders have entered at this node. They are kept only in
// memory, and are never sent to other nodes.
type keyHolderShares struct {
	count atomic.Int32 // len(have), for readers that must not wait for mu

	mu     limit.Mutex // guards the fields below; stays locked while the final share unseals the node
	deal   shares.DealID
	have   []shares.Share
	expiry *time.Timer // clears the shares after keyHolderShareTTL
}

func (o *keyHolderShares) clear() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.drop()
}

// begin prepares for a share of the given set. The first share starts the time limit.
func (o *keyHolderShares) begin(deal shares.DealID) {
	if o.deal != deal || len(o.have) == 0 {
		o.drop()
		o.deal, o.expiry = deal, time.AfterFunc(keyHolderShareTTL, o.clear)
	}
}

func (o *keyHolderShares) drop() {
	if o.expiry != nil {
		o.expiry.Stop()
	}
	WipeShares(o.have)
	o.have = nil
	o.count.Store(0)
}

// UnsealProgress reports how many key holder shares this node has received, and how many it needs.
type UnsealProgress struct {
	Have, Need int
	Done       bool // whether this node is unsealed
}

// Progress returns the progress of a manual unseal at this node. It does not wait for SubmitShare,
// which blocks while the cluster has no quorum.
func (km *Manager) Progress() UnsealProgress {
	p := UnsealProgress{Have: int(km.keyHolder.count.Load()), Done: !km.Sealed()}
	if cl, ok := km.store.Cluster(); ok {
		if deal, err := KeyHolderDeal(cl); err == nil {
			p.Need = int(deal.Threshold)
		}
	}
	return p
}

// KeyHolderDeal decodes the public part (threshold and commitments) of the current set of key
// holder shares.
func KeyHolderDeal(cl fsm.Cluster) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(cl.KeyHolderDeal); err != nil {
		return deal, fmt.Errorf("decode the key holders' share set: %w", err)
	}
	return deal, nil
}

// keyHolderShare parses a key holder's share, and verifies that it belongs to the current set of
// key holder shares.
func keyHolderShare(cl fsm.Cluster, text string) (shares.Deal, shares.Share, error) {
	deal, err := KeyHolderDeal(cl)
	if err != nil {
		return deal, shares.Share{}, err
	}
	share, err := shares.ParseText(text)
	if err != nil {
		return deal, share, err
	}
	return deal, share, deal.Check(share)
}

// ShareHolder identifies the key holder to whom a share belongs.
type ShareHolder struct {
	KeyHolder uint32 // number of the share
	Deal      []byte // ID of the set of Shamir shares that the share belongs to
	Threshold int
}

// CheckShare verifies a key holder share and returns its holder. It does not keep the share.
func (km *Manager) CheckShare(text string) (ShareHolder, error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return ShareHolder{}, replica.ErrNotInitialized
	}
	deal, share, err := keyHolderShare(cl, text)
	if err != nil {
		return ShareHolder{}, err
	}
	defer share.Wipe()
	return ShareHolder{KeyHolder: uint32(share.Index), Deal: deal.ID[:], Threshold: int(deal.Threshold)}, nil
}

// SubmitShare adds one key holder share to a manual unseal. It needs no authentication: any valid
// share is accepted, and nobody can cancel an unseal in progress. If the share is wrong, the error
// includes the share's number, and the shares entered earlier are kept.
//
// Once enough shares have been entered, this node commits an unseal record and unseals. It then
// sends the root key to the other members. If the commit fails, the shares are kept, and entering
// any of them again retries the commit.
func (km *Manager) SubmitShare(ctx context.Context, text string) (UnsealProgress, error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return UnsealProgress{}, replica.ErrNotInitialized
	}
	if m, _ := km.store.Member(km.cfg.ID); !replica.IsTrusted(m) {
		return UnsealProgress{}, fmt.Errorf(
			"this node is not approved, or is quarantined: enter shares at another node: %w", replica.ErrNotAllowed)
	}
	deal, share, err := keyHolderShare(cl, text)
	if err != nil {
		return UnsealProgress{}, err
	}
	need := int(deal.Threshold)
	if !km.Sealed() && !cl.Sealed {
		share.Wipe()
		return UnsealProgress{Need: need, Done: true}, nil
	}

	o := &km.keyHolder
	o.mu.Lock()
	defer o.mu.Unlock()
	o.begin(deal.ID)
	if slices.ContainsFunc(o.have, func(s shares.Share) bool { return s.Index == share.Index }) {
		index := share.Index
		share.Wipe()
		if len(o.have) < need {
			return UnsealProgress{Have: len(o.have), Need: need}, &shares.DuplicateShareError{Index: index}
		}
	} else {
		o.have = append(o.have, share)
		o.count.Add(1)
	}
	if len(o.have) < need {
		return UnsealProgress{Have: len(o.have), Need: need}, nil
	}
	if err := km.unsealByKeyHolders(ctx, cl, deal, o.have); err != nil {
		return UnsealProgress{Have: len(o.have), Need: need}, err
	}
	o.drop()
	return UnsealProgress{Have: need, Need: need, Done: true}, nil
}

func (km *Manager) unsealByKeyHolders(
	ctx context.Context, cl fsm.Cluster, deal shares.Deal, list []shares.Share,
) error {
	seed, err := deal.Combine(list)
	if err != nil {
		return err
	}
	defer seed.Wipe()
	root, err := keyring.OpenForKeyHolders(seed, cl.KeyHolderRoot, keyring.Context{
		Cluster: cl.ID, Generation: cl.RootGeneration, Deal: deal.ID,
	})
	if err != nil {
		return err
	}
	if err := km.unsealWith(ctx, root, cl, MethodKeyHolders); err != nil {
		return err
	}
	// Send the root key to the other members, so that key holders have to unseal only one node. A
	// member that is unreachable now auto-unseals when it returns.
	km.replica.Background.Go(func() { km.DistributeRootKey(km.replica.Ctx) })
	return nil
}
