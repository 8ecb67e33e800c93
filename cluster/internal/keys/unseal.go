package keys

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Methods of fsm.Unsealed.
const (
	MethodQuorum       = "quorum"
	MethodOperators    = "operators"
	MethodRootTransfer = "handover" // by the node where operators entered their shares
)

// RunUnsealLoop unseals this node by shares of other nodes whenever it is sealed and that is possible.
func (c *Manager) RunUnsealLoop() {
	const first, slowest = 100 * time.Millisecond, 5 * time.Second
	pause := first
	for c.replica.Ctx.Err() == nil {
		changed := c.store.Changed()
		if !c.Sealed() {
			pause = first
			select {
			case <-c.dropped:
			case <-c.replica.Ctx.Done():
				return
			}
			continue
		}
		prospect, possible := c.currentUnsealInputs()
		if !possible {
			pause = first
			select {
			case <-changed:
			case <-c.replica.Ctx.Done():
				return
			}
			continue
		}
		if !c.replica.CatchUp.CaughtUp() { // it would wait in vain for the record of its unsealing, and each try leaves records
			replica.Pause(c.replica.Ctx, first)
			continue
		}
		if now, possible := c.currentUnsealInputs(); !possible || now != prospect || !c.Sealed() {
			continue // by the entries that have come meanwhile
		}
		ctx, cancel := context.WithTimeout(c.replica.Ctx, 20*time.Second)
		err := c.unsealByQuorum(ctx)
		cancel()
		if err == nil {
			pause = first
			continue
		}
		if errors.Is(err, replica.ErrNotAllowed) {
			pause = 12 * slowest // every refusal is an audit record: a refused node must not fill the log
		}
		c.log.Info("not unsealed yet", "error", err)
		if c.waitToRetryUnseal(pause, prospect) {
			pause = min(2*pause, slowest)
		} else {
			pause = first
		}
	}
}

// unsealInputs is what other nodes decide by when this node asks for their shares. While it stays the same, a refusal
// would be repeated.
type unsealInputs struct{ member, deal uint64 }

// currentUnsealInputs also says whether this node may ask for shares at all.
func (c *Manager) currentUnsealInputs() (unsealInputs, bool) {
	cl, ok := c.store.Cluster()
	m, member := c.store.Member(c.cfg.ID)
	return unsealInputs{m.Changed, cl.Deal}, ok && member && replica.IsTrusted(m) && !cl.Sealed && cl.Deal != 0
}

// CanUnseal reports whether this node is allowed to request shares from other nodes.
func (c *Manager) CanUnseal() bool {
	_, possible := c.currentUnsealInputs()
	return possible
}

// waitToRetryUnseal waits. It returns true after the whole pause, and false as soon as the prospect changes.
func (c *Manager) waitToRetryUnseal(pause time.Duration, was unsealInputs) bool {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	for {
		changed := c.store.Changed()
		if now, _ := c.currentUnsealInputs(); now != was {
			return false
		}
		select {
		case <-timer.C:
			return true
		case <-changed:
		case <-c.replica.Ctx.Done():
			return false
		}
	}
}

// unsealByQuorum collects shares of the deal in force, this node's own first.
func (c *Manager) unsealByQuorum(ctx context.Context) error {
	cl, _ := c.store.Cluster()
	if cl.Deal == 0 {
		return replica.ErrNoNodeShares
	}
	stored, ok := c.store.Deal(cl.Deal)
	if !ok {
		return fmt.Errorf("deal %d is not in the state", cl.Deal)
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return err
	}
	var have []shares.Share
	defer func() { WipeShares(have) }()
	if own, err := c.Shares.get(ctx, stored.Number, deal); err == nil {
		have = append(have, own)
	} else {
		c.log.Info("this node has no share of its own", "deal", stored.Number, "error", err)
	}
	asked, err := c.collectShares(ctx, stored, deal, int(deal.Threshold)-len(have))
	have = append(have, asked...)
	if len(have) < int(deal.Threshold) {
		return errors.Join(&shares.TooFewError{Have: len(have), Need: int(deal.Threshold)}, err)
	}
	secret, err := deal.Combine(have)
	if err != nil {
		return err
	}
	defer secret.Wipe()
	root, err := keyring.OpenForNodes(secret, stored.Root, keyring.Context{Cluster: cl.ID, Generation: stored.RootGeneration, Deal: deal.ID})
	if err != nil {
		return err
	}
	return c.unsealWith(ctx, root, cl, MethodQuorum)
}

// parseDeal reads the public part of a deal: its threshold, and the commitments that each share is checked against.
func parseDeal(stored fsm.Deal) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(stored.Body); err != nil {
		return deal, fmt.Errorf("deal %d: %w", stored.Number, err)
	}
	return deal, nil
}

func WipeShares(list []shares.Share) {
	for _, s := range list {
		s.Wipe()
	}
}

// collectShares asks the deal's members for shares and checks each. At first it asks as many members as it needs, then one
// more for each that fails, because every share that leaves a node is an audit record.
func (c *Manager) collectShares(ctx context.Context, stored fsm.Deal, deal shares.Deal, need int) ([]shares.Share, error) {
	var ask []string
	for _, id := range stored.Members {
		if _, member := c.store.Member(id); member && id != c.cfg.ID {
			ask = append(ask, id)
		}
	}
	type answer struct {
		share shares.Share
		err   error
	}
	answers := make(chan answer, len(ask))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	started, finished := 0, 0
	start := func() {
		id := ask[started]
		started++
		go func() {
			share, err := c.RequestShare(ctx, id, stored.Number, deal)
			answers <- answer{share, err}
		}()
	}
	var have []shares.Share
	var errs []error
	for len(have) < need {
		for started < len(ask) && started-finished < need-len(have) {
			start()
		}
		if finished == started {
			break
		}
		a := <-answers
		finished++
		if a.err != nil {
			errs = append(errs, a.err)
			continue
		}
		have = append(have, a.share)
	}
	return have, errors.Join(errs...)
}

// RequestShare asks one member for its share, encrypted to a key made for this call.
func (c *Manager) RequestShare(ctx context.Context, holder string, number uint64, deal shares.Deal) (share shares.Share, err error) {
	defer func() {
		if err != nil {
			share.Wipe()
			share, err = shares.Share{}, fmt.Errorf("%s: %w", holder, err)
		}
	}()
	key, err := hybrid.NewKey()
	if err != nil {
		return share, err
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	reply, err := c.peers.Client(holder).Share(ctx, &peerpb.ShareRequest{Deal: number, PublicKey: key.Public()})
	if err != nil {
		return share, replica.FromStatusError(err)
	}
	plain, err := key.Open(reply.Sealed, shareInfo(deal.Cluster, number, holder, c.cfg.ID))
	if err != nil {
		return share, err
	}
	defer plain.Wipe()
	if err := share.UnmarshalBinary(plain.Reveal()); err != nil {
		return share, err
	}
	return share, deal.Check(share)
}

// unsealWith commits the record of this node's unsealing, then takes the keys into use. It owns root.
func (c *Manager) unsealWith(ctx context.Context, root keyring.Root, cl fsm.Cluster, method string) error {
	ring, err := OpenKeyring(root, cl, KeyLoader(c.store))
	if err != nil {
		root.Wipe()
		return err
	}
	index, err := c.commit(ctx, unsealedCommand(c.cfg.ID, c.cfg.ID, method, cl))
	if err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("record the unsealing: %w", err)
	}
	return c.activateKeys(ctx, ring, root, cl, index)
}

// activateKeys installs keys once this node's state has the record of the unsealing, unless the cluster was sealed or its root
// key renewed in between.
func (c *Manager) activateKeys(ctx context.Context, ring *keyring.Keyring, root keyring.Root, cl fsm.Cluster, index uint64) error {
	if err := c.store.WaitApplied(ctx, index); err != nil {
		ring.Close()
		root.Wipe()
		return err
	}
	c.Install(ring, root, cl.RootGeneration)
	if now, _ := c.store.Cluster(); now.Sealed || now.RootGeneration != cl.RootGeneration {
		c.Seal()
		return replica.ErrSealed
	}
	c.log.Info("unsealed")
	c.SyncVerifiedMembers()
	return nil
}

// unsealedCommand records the unsealing of a node. It names the state of the cluster that it was decided on, so that it
// does not undo a seal that came later.
func unsealedCommand(by, node, method string, cl fsm.Cluster) fsm.Command {
	return replica.NodeCommand(by, &fsm.Unsealed{Node: node, Method: method, Changed: cl.Changed}, UnsealAudit(node, method))
}

func UnsealAudit(node, method string) fsm.Audit {
	return fsm.Audit{Action: "unseal", Resource: "node/" + node, Decision: fsm.Allowed, Detail: "method=" + method}
}

// HandleClusterChange follows the cluster record: `hizo cluster seal` drops the keys, and a new root key replaces the old one.
func (c *Manager) HandleClusterChange() {
	cl, ok := c.store.Cluster()
	if !ok {
		return
	}
	if cl.Sealed {
		c.operator.clear()
		c.calls.clear()
		if c.Seal() {
			c.log.Warn("sealed: the cluster was sealed; operators' shares unseal it")
		}
	}
	c.adoptRootKey(cl)
}
