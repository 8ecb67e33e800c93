package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Methods of fsm.Unsealed.
const (
	byQuorum    = "quorum"
	byOperators = "operators"
	byHandOver  = "handover" // by the node where operators entered their shares
)

// unsealLoop unseals this node by shares of other nodes whenever it is sealed and that is possible.
func (c *KeyManager) unsealLoop() {
	const first, slowest = 100 * time.Millisecond, 5 * time.Second
	pause := first
	for c.ctx.Err() == nil {
		changed := c.store.Changed()
		if !c.sealed() {
			pause = first
			select {
			case <-c.dropped:
			case <-c.ctx.Done():
				return
			}
			continue
		}
		prospect, possible := c.unsealProspect()
		if !possible {
			pause = first
			select {
			case <-changed:
			case <-c.ctx.Done():
				return
			}
			continue
		}
		if !c.caughtUp() { // it would wait in vain for the record of its unsealing, and each try leaves records
			Pause(c.ctx, first)
			continue
		}
		if now, possible := c.unsealProspect(); !possible || now != prospect || !c.sealed() {
			continue // by the entries that have come meanwhile
		}
		ctx, cancel := context.WithTimeout(c.ctx, 20*time.Second)
		err := c.unsealByQuorum(ctx)
		cancel()
		if err == nil {
			pause = first
			continue
		}
		if errors.Is(err, ErrNotAllowed) {
			pause = 12 * slowest // every refusal is an audit record: a refused node must not fill the log
		}
		c.log.Info("not unsealed yet", "error", err)
		if c.pauseUnseal(pause, prospect) {
			pause = min(2*pause, slowest)
		} else {
			pause = first
		}
	}
}

// unsealProspect is what other nodes decide by when this node asks for their shares. While it stays the same, a refusal
// would be repeated.
type unsealProspect struct{ member, deal uint64 }

// unsealProspect also says whether this node may ask for shares at all.
func (c *KeyManager) unsealProspect() (unsealProspect, bool) {
	cl, ok := c.store.Cluster()
	m, member := c.store.Member(c.cfg.ID)
	return unsealProspect{m.Changed, cl.Deal}, ok && member && trusted(m) && !cl.Sealed && cl.Deal != 0
}

// pauseUnseal waits. It returns true after the whole pause, and false as soon as the prospect changes.
func (c *KeyManager) pauseUnseal(pause time.Duration, was unsealProspect) bool {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	for {
		changed := c.store.Changed()
		if now, _ := c.unsealProspect(); now != was {
			return false
		}
		select {
		case <-timer.C:
			return true
		case <-changed:
		case <-c.ctx.Done():
			return false
		}
	}
}

// unsealByQuorum collects shares of the deal in force, this node's own first.
func (c *KeyManager) unsealByQuorum(ctx context.Context) error {
	cl, _ := c.store.Cluster()
	if cl.Deal == 0 {
		return ErrNoNodeShares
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
	defer func() { wipeShares(have) }()
	if own, err := c.files.get(ctx, stored.Number, deal); err == nil {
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
	return c.unsealWith(ctx, root, cl, byQuorum)
}

// parseDeal reads the public part of a deal: its threshold, and the commitments that each share is checked against.
func parseDeal(stored fsm.Deal) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(stored.Body); err != nil {
		return deal, fmt.Errorf("deal %d: %w", stored.Number, err)
	}
	return deal, nil
}

func wipeShares(list []shares.Share) {
	for _, s := range list {
		s.Wipe()
	}
}

// collectShares asks the deal's members for shares and checks each. At first it asks as many members as it needs, then one
// more for each that fails, because every share that leaves a node is an audit record.
func (c *KeyManager) collectShares(ctx context.Context, stored fsm.Deal, deal shares.Deal, need int) ([]shares.Share, error) {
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
			share, err := c.askShare(ctx, id, stored.Number, deal)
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

// askShare asks one member for its share, encrypted to a key made for this call.
func (c *KeyManager) askShare(ctx context.Context, holder string, number uint64, deal shares.Deal) (share shares.Share, err error) {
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
	reply, err := c.peers.of(holder).Share(ctx, &peerpb.ShareRequest{Deal: number, PublicKey: key.Public()})
	if err != nil {
		return share, peerError(err)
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
func (c *KeyManager) unsealWith(ctx context.Context, root keyring.Root, cl fsm.Cluster, method string) error {
	ring, err := openRing(root, cl, storedKeys(c.store))
	if err != nil {
		root.Wipe()
		return err
	}
	index, err := c.node.record(ctx, unsealedCommand(c.cfg.ID, c.cfg.ID, method, cl))
	if err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("record the unsealing: %w", err)
	}
	return c.takeKeys(ctx, ring, root, cl, index)
}

// takeKeys installs keys once this node's state has the record of the unsealing, unless the cluster was sealed or its root
// key renewed in between.
func (c *KeyManager) takeKeys(ctx context.Context, ring *keyring.Keyring, root keyring.Root, cl fsm.Cluster, index uint64) error {
	if err := c.store.WaitApplied(ctx, index); err != nil {
		ring.Close()
		root.Wipe()
		return err
	}
	c.install(ring, root, cl.RootGeneration)
	if now, _ := c.store.Cluster(); now.Sealed || now.RootGeneration != cl.RootGeneration {
		c.seal()
		return ErrSealed
	}
	c.log.Info("unsealed")
	c.keepMembers()
	return nil
}

// unsealedCommand records the unsealing of a node. It names the state of the cluster that it was decided on, so that it
// does not undo a seal that came later.
func unsealedCommand(by, node, method string, cl fsm.Cluster) fsm.Command {
	return nodeCommand(by, &fsm.Unsealed{Node: node, Method: method, Changed: cl.Changed}, unsealAudit(node, method))
}

func unsealAudit(node, method string) fsm.Audit {
	return fsm.Audit{Action: "unseal", Resource: "node/" + node, Decision: fsm.Allowed, Detail: "method=" + method}
}

// clusterChanged follows the cluster record: `hizo cluster seal` drops the keys, and a new root key replaces the old one.
func (c *KeyManager) clusterChanged() {
	cl, ok := c.store.Cluster()
	if !ok {
		return
	}
	if cl.Sealed {
		c.operator.clear()
		c.calls.clear()
		if c.seal() {
			c.log.Warn("sealed: the cluster was sealed; operators' shares unseal it")
		}
	}
	c.rootRenewed(cl)
}
