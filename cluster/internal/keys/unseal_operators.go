package keys

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// operatorShareTTL is how long entered shares stay in memory while the threshold is not reached.
const operatorShareTTL = 15 * time.Minute

// operatorShares are the shares that operators have entered at this node. They are in memory only,
// and never sent.
type operatorShares struct {
	mu    sync.Mutex // guards the fields below; held during the unseal that the last share triggers
	deal  shares.DealID
	have  []shares.Share
	since time.Time
}

func (o *operatorShares) clear() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.drop()
}

func (o *operatorShares) drop() {
	WipeShares(o.have)
	o.have = nil
}

// UnsealProgress reports how many operator shares this node has received, and how many it needs.
type UnsealProgress struct {
	Have, Need int
	Done       bool // whether this node is unsealed
}

// Progress returns the progress of a manual unseal at this node.
func (km *Manager) Progress() UnsealProgress {
	p := UnsealProgress{Done: !km.Sealed()}
	if cl, ok := km.store.Cluster(); ok {
		if deal, err := OperatorDeal(cl); err == nil {
			p.Need = int(deal.Threshold)
		}
	}
	km.operator.mu.Lock()
	defer km.operator.mu.Unlock()
	p.Have = len(km.operator.have)
	return p
}

// OperatorDeal decodes the public part (threshold and commitments) of the current set of operator
// shares.
func OperatorDeal(cl fsm.Cluster) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(cl.OperatorDeal); err != nil {
		return deal, fmt.Errorf("decode the operators' deal: %w", err)
	}
	return deal, nil
}

// operatorShare parses an operator share and verifies it against the current deal.
func operatorShare(cl fsm.Cluster, text string) (shares.Deal, shares.Share, error) {
	deal, err := OperatorDeal(cl)
	if err != nil {
		return deal, shares.Share{}, err
	}
	share, err := shares.ParseText(text)
	if err != nil {
		return deal, share, err
	}
	return deal, share, deal.Check(share)
}

// ShareHolder identifies the operator to whom a share belongs.
type ShareHolder struct {
	Operator  uint32 // number of the share
	Deal      []byte // ID of the set of Shamir shares that the share belongs to
	Threshold int
}

// CheckShare verifies an operator share and returns its holder. It does not keep the share.
func (km *Manager) CheckShare(text string) (ShareHolder, error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return ShareHolder{}, replica.ErrNotInitialized
	}
	deal, share, err := operatorShare(cl, text)
	if err != nil {
		return ShareHolder{}, err
	}
	defer share.Wipe()
	return ShareHolder{Operator: uint32(share.Index), Deal: deal.ID[:], Threshold: int(deal.Threshold)}, nil
}

// SubmitShare adds one operator share to a manual unseal. It needs no authentication: any valid
// share is accepted, and nobody can cancel the ceremony. The error for a wrong share gives its
// number, and the other shares are kept.
//
// The share that reaches the threshold unseals this node, once the unseal record has committed. The
// node then sends the root key to the other members. If the commit fails, the shares are kept, and
// entering any of them again retries it.
func (km *Manager) SubmitShare(ctx context.Context, text string) (UnsealProgress, error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return UnsealProgress{}, replica.ErrNotInitialized
	}
	if m, _ := km.store.Member(km.cfg.ID); !replica.IsTrusted(m) {
		return UnsealProgress{}, fmt.Errorf(
			"this node is not approved, or is quarantined: enter shares at another node: %w", replica.ErrNotAllowed)
	}
	deal, share, err := operatorShare(cl, text)
	if err != nil {
		return UnsealProgress{}, err
	}
	need := int(deal.Threshold)
	if !km.Sealed() && !cl.Sealed {
		share.Wipe()
		return UnsealProgress{Need: need, Done: true}, nil
	}

	o := &km.operator
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.deal != deal.ID || time.Since(o.since) > operatorShareTTL {
		o.drop()
	}
	if len(o.have) == 0 {
		o.deal, o.since = deal.ID, time.Now()
	}
	if slices.ContainsFunc(o.have, func(s shares.Share) bool { return s.Index == share.Index }) {
		index := share.Index
		share.Wipe()
		if len(o.have) < need {
			return UnsealProgress{Have: len(o.have), Need: need}, &shares.DuplicateShareError{Index: index}
		}
	} else {
		o.have = append(o.have, share)
	}
	if len(o.have) < need {
		return UnsealProgress{Have: len(o.have), Need: need}, nil
	}
	if err := km.unsealByOperators(ctx, cl, deal, o.have); err != nil {
		return UnsealProgress{Have: len(o.have), Need: need}, err
	}
	o.drop()
	return UnsealProgress{Have: need, Need: need, Done: true}, nil
}

func (km *Manager) unsealByOperators(ctx context.Context, cl fsm.Cluster, deal shares.Deal, list []shares.Share) error {
	seed, err := deal.Combine(list)
	if err != nil {
		return err
	}
	defer seed.Wipe()
	root, err := keyring.OpenForOperators(seed, cl.OperatorRoot, keyring.Context{
		Cluster: cl.ID, Generation: cl.RootGeneration, Deal: deal.ID,
	})
	if err != nil {
		return err
	}
	if err := km.unsealWith(ctx, root, cl, MethodOperators); err != nil {
		return err
	}
	// One ceremony unseals the whole cluster. A member that is unreachable now auto-unseals when it
	// returns.
	km.replica.Background.Go(func() { km.DistributeRootKey(km.replica.Ctx) })
	return nil
}
