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

// operatorShareTTL is how long a share waits in memory for the others.
const operatorShareTTL = 15 * time.Minute

// operatorShares are the shares that operators have entered at this node. They are in memory only, and never sent.
type operatorShares struct {
	mu    sync.Mutex // guards all below; held while the last share unseals the node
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

// UnsealProgress says how many operators' shares this node has, and how many it needs.
type UnsealProgress struct {
	Have, Need int
	Done       bool // this node is unsealed
}

// Progress returns how far an unsealing by operators at this node is.
func (c *Manager) Progress() UnsealProgress {
	p := UnsealProgress{Done: !c.Sealed()}
	if cl, ok := c.store.Cluster(); ok {
		if deal, err := OperatorDeal(cl); err == nil {
			p.Need = int(deal.Threshold)
		}
	}
	c.operator.mu.Lock()
	defer c.operator.mu.Unlock()
	p.Have = len(c.operator.have)
	return p
}

// OperatorDeal reads the public part of the deal that the operators' shares in force are of.
func OperatorDeal(cl fsm.Cluster) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(cl.OperatorDeal); err != nil {
		return deal, fmt.Errorf("decode the operators' deal: %w", err)
	}
	return deal, nil
}

// operatorShare reads a share of the deal that is in force.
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

// ShareHolder says which operator a share belongs to.
type ShareHolder struct {
	Operator  uint32 // number of the share
	Deal      []byte // id of the deal
	Threshold int
}

// CheckShare tells whose share this is, and forgets the share. One share opens nothing.
func (c *Manager) CheckShare(text string) (ShareHolder, error) {
	cl, ok := c.store.Cluster()
	if !ok {
		return ShareHolder{}, replica.ErrNotInitialised
	}
	deal, share, err := operatorShare(cl, text)
	if err != nil {
		return ShareHolder{}, err
	}
	defer share.Wipe()
	return ShareHolder{Operator: uint32(share.Index), Deal: deal.ID[:], Threshold: int(deal.Threshold)}, nil
}

// SubmitShare takes one operator's share. It needs no login: a valid share is taken from anybody, and nobody can cancel the
// ceremony. The error for a wrong share names its number, and the other shares stay.
//
// The last share that is needed unseals this node, after the record of the unsealing is committed. Then this node gives the
// root key to the other members. If the commit fails, the shares stay, and entering any of them again repeats it.
func (c *Manager) SubmitShare(ctx context.Context, text string) (UnsealProgress, error) {
	cl, ok := c.store.Cluster()
	if !ok {
		return UnsealProgress{}, replica.ErrNotInitialised
	}
	if m, _ := c.store.Member(c.cfg.ID); !replica.IsTrusted(m) {
		return UnsealProgress{}, fmt.Errorf("this node is not approved, or is quarantined: enter shares at another node: %w", replica.ErrNotAllowed)
	}
	deal, share, err := operatorShare(cl, text)
	if err != nil {
		return UnsealProgress{}, err
	}
	need := int(deal.Threshold)
	if !c.Sealed() && !cl.Sealed {
		share.Wipe()
		return UnsealProgress{Need: need, Done: true}, nil
	}

	o := &c.operator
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
	if err := c.unsealByOperators(ctx, cl, deal, o.have); err != nil {
		return UnsealProgress{Have: len(o.have), Need: need}, err
	}
	o.drop()
	return UnsealProgress{Have: need, Need: need, Done: true}, nil
}

func (c *Manager) unsealByOperators(ctx context.Context, cl fsm.Cluster, deal shares.Deal, list []shares.Share) error {
	seed, err := deal.Combine(list)
	if err != nil {
		return err
	}
	defer seed.Wipe()
	root, err := keyring.OpenForOperators(seed, cl.OperatorRoot, keyring.Context{Cluster: cl.ID, Generation: cl.RootGeneration, Deal: deal.ID})
	if err != nil {
		return err
	}
	if err := c.unsealWith(ctx, root, cl, MethodOperators); err != nil {
		return err
	}
	// One ceremony unseals the cluster. A member that cannot be reached now asks for shares when it is back.
	c.replica.Background.Go(func() { c.DistributeRootKey(c.replica.Ctx) })
	return nil
}
