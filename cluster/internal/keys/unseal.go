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

// Unseal methods, as recorded in fsm.Unsealed.
const (
	MethodQuorum     = "quorum"
	MethodKeyHolders = "key-holders"
	// MethodRootTransfer means that the node received the root key from another node, which key
	// holders had unsealed.
	MethodRootTransfer = "root-transfer"
)

// RunUnsealLoop implements auto-unseal. Whenever this node is sealed, it requests Shamir shares of
// the root key from other nodes, provided that CanUnseal allows it.
func (km *Manager) RunUnsealLoop() {
	const first, maxWait = 100 * time.Millisecond, 5 * time.Second
	pause := first
	for km.replica.Ctx.Err() == nil {
		changed := km.store.Changed()
		if !km.Sealed() {
			pause = first
			select {
			case <-km.dropped:
			case <-km.replica.Ctx.Done():
				return
			}
			continue
		}
		inputs, possible := km.currentUnsealInputs()
		if !possible {
			pause = first
			select {
			case <-changed:
			case <-km.replica.Ctx.Done():
				return
			}
			continue
		}
		// Wait until this node has caught up with the leader's log. Before that, unseal attempts
		// would time out, and each would still add audit records.
		if !km.replica.CatchUp.CaughtUp() {
			replica.Pause(km.replica.Ctx, first)
			continue
		}
		if now, possible := km.currentUnsealInputs(); !possible || now != inputs || !km.Sealed() {
			continue // the replicated state changed during the wait, so start over
		}
		ctx, cancel := context.WithTimeout(km.replica.Ctx, 20*time.Second)
		err := km.unsealByQuorum(ctx)
		cancel()
		if err == nil {
			pause = first
			continue
		}
		if errors.Is(err, replica.ErrNotAllowed) {
			pause = 12 * maxWait // back off, because each denial adds an audit record
		}
		km.log.Info("not unsealed yet", "error", err)
		inputsChanged := func() bool { now, _ := km.currentUnsealInputs(); return now != inputs }
		if km.replica.AwaitState(km.replica.Ctx, pause, inputsChanged) {
			pause = first
		} else {
			pause = min(2*pause, maxWait)
		}
	}
}

// unsealInputs holds the state that decides whether other nodes send this node their Shamir shares:
// the version of this node's member record, and the number of the current share set. Retrying a
// denied request is pointless until one of the two changes.
type unsealInputs struct{ member, deal uint64 }

// currentUnsealInputs returns the current unsealInputs, and whether this node is allowed to request
// shares.
func (km *Manager) currentUnsealInputs() (unsealInputs, bool) {
	cl, ok := km.store.Cluster()
	m, member := km.store.Member(km.cfg.ID)
	return unsealInputs{m.Changed, cl.Deal}, ok && member && replica.IsTrusted(m) && !cl.Sealed && cl.Deal != 0
}

// CanUnseal reports whether this node is allowed to request shares from other nodes.
func (km *Manager) CanUnseal() bool {
	_, possible := km.currentUnsealInputs()
	return possible
}

// unsealByQuorum unseals this node by combining enough of the members' Shamir shares, starting with
// its own share.
func (km *Manager) unsealByQuorum(ctx context.Context) error {
	cl, _ := km.store.Cluster()
	if cl.Deal == 0 {
		return replica.ErrNoNodeShares
	}
	stored, ok := km.store.Deal(cl.Deal)
	if !ok {
		return fmt.Errorf("share set %d is not in the state", cl.Deal)
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return err
	}
	var have []shares.Share
	defer func() { WipeShares(have) }()
	if own, err := km.Shares.get(ctx, stored.Number, deal); err == nil {
		have = append(have, own)
	} else {
		km.log.Info("this node has no share of its own", "share_set", stored.Number, "error", err)
	}
	var ask []string
	for _, id := range stored.Members {
		if _, member := km.store.Member(id); member && id != km.cfg.ID {
			ask = append(ask, id)
		}
	}
	asked, err := collectShares(ctx, ask, int(deal.Threshold)-len(have),
		func(ctx context.Context, id string) (shares.Share, error) {
			return km.RequestShare(ctx, id, stored.Number, deal)
		})
	have = append(have, asked...)
	if len(have) < int(deal.Threshold) {
		return errors.Join(&shares.TooFewError{Have: len(have), Need: int(deal.Threshold)}, err)
	}
	secret, err := deal.Combine(have)
	if err != nil {
		return err
	}
	defer secret.Wipe()
	root, err := keyring.OpenForNodes(secret, stored.Root, keyring.Context{
		Cluster: cl.ID, Generation: stored.RootGeneration, Deal: deal.ID,
	})
	if err != nil {
		return err
	}
	return km.unsealWith(ctx, root, cl, MethodQuorum)
}

// parseDeal decodes the public part of a deal (a set of Shamir shares): its threshold, and the
// commitments that each share is checked against.
func parseDeal(stored fsm.Deal) (deal shares.Deal, err error) {
	if err := deal.UnmarshalBinary(stored.Body); err != nil {
		return deal, fmt.Errorf("share set %d: %w", stored.Number, err)
	}
	return deal, nil
}

func WipeShares(list []shares.Share) {
	for _, s := range list {
		s.Wipe()
	}
}

// shareHedgeDelay is how long collectShares waits for any response before it asks another member.
const shareHedgeDelay = 3 * time.Second

// collectShares requests Shamir shares from the members in `ask` until it has `need` of them. Each
// share that a member sends adds an audit record. To keep those records few, collectShares first
// asks only as many members as necessary. It asks one more member after each failure, and after
// each shareHedgeDelay without a response.
func collectShares(
	ctx context.Context, ask []string, need int, request func(ctx context.Context, id string) (shares.Share, error),
) ([]shares.Share, error) {
	type response struct {
		share shares.Share
		err   error
	}
	results := make(chan response, len(ask))
	ctx, cancel := context.WithCancel(ctx)
	started, finished := 0, 0
	defer func() {
		for cancel(); finished < started; finished++ {
			surplus := <-results
			surplus.share.Wipe()
		}
	}()
	start := func() {
		id := ask[started]
		started++
		go func() {
			share, err := request(ctx, id)
			results <- response{share, err}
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
		select {
		case a := <-results:
			if finished++; a.err != nil {
				errs = append(errs, a.err)
			} else {
				have = append(have, a.share)
			}
		case <-time.After(shareHedgeDelay):
			if started < len(ask) {
				start()
			}
		}
	}
	return have, errors.Join(errs...)
}

// RequestShare requests one member's share, encrypted to a key generated for this call.
func (km *Manager) RequestShare(
	ctx context.Context, holder string, number uint64, deal shares.Deal,
) (share shares.Share, err error) {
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
	reply, err := km.peers.Client(holder).Share(ctx, &peerpb.ShareRequest{Deal: number, PublicKey: key.Public()})
	if err != nil {
		return share, replica.FromStatusError(err)
	}
	plain, err := key.Open(reply.Sealed, shareInfo(deal.Cluster, number, holder, km.cfg.ID))
	if err != nil {
		return share, err
	}
	defer plain.Wipe()
	if err := share.UnmarshalBinary(plain.Reveal()); err != nil {
		return share, err
	}
	return share, deal.Check(share)
}

// unsealWith commits this node's unseal record and then installs the keys. It takes ownership of
// the root key.
func (km *Manager) unsealWith(ctx context.Context, root keyring.Root, cl fsm.Cluster, method string) error {
	ring, err := OpenKeyring(root, cl, KeyLoader(km.store))
	if err != nil {
		root.Wipe()
		return err
	}
	index, err := km.commit(ctx, unsealedCommand(km.cfg.ID, km.cfg.ID, method, cl))
	if err != nil {
		ring.Close()
		root.Wipe()
		return fmt.Errorf("record the unsealing: %w", err)
	}
	return km.activateKeys(ctx, ring, root, cl, index)
}

// activateKeys installs the keys once this node has applied its unseal record. It returns
// replica.ErrSealed if the cluster was sealed or its root key rotated in the meantime.
func (km *Manager) activateKeys(
	ctx context.Context, ring *keyring.Keyring, root keyring.Root, cl fsm.Cluster, index uint64,
) error {
	if err := km.store.WaitApplied(ctx, index); err != nil {
		ring.Close()
		root.Wipe()
		return err
	}
	km.Install(ring, root, cl.RootGeneration)
	if now, _ := km.store.Cluster(); now.Sealed || now.RootGeneration != cl.RootGeneration {
		km.Seal()
		return replica.ErrSealed
	}
	km.log.Info("unsealed")
	km.SyncVerifiedMembers()
	return nil
}

// unsealedCommand returns the record that reports a node as unsealed. The record includes the
// current version of the cluster's state (cl.Changed), so that a delayed record cannot undo a later
// `hizo cluster seal`.
func unsealedCommand(by, node, method string, cl fsm.Cluster) fsm.Command {
	return replica.NodeCommand(by, &fsm.Unsealed{
		Node: node, Method: method, Changed: cl.Changed,
	}, UnsealAudit(node, method))
}

func UnsealAudit(node, method string) fsm.Audit {
	return fsm.Audit{Action: "unseal", Resource: "node/" + node, Decision: fsm.Allowed, Detail: "method=" + method}
}

// HandleClusterChange reacts to a change of the cluster record: it drops the keys after `hizo
// cluster seal`, and adopts a rotated root key.
func (km *Manager) HandleClusterChange() {
	cl, ok := km.store.Cluster()
	if !ok {
		return
	}
	if cl.Sealed {
		km.keyHolder.clear()
		km.calls.clear()
		if km.Seal() {
			km.log.Warn("sealed: the cluster was sealed; key holders' shares unseal it")
		}
	}
	km.adoptRootKey(cl)
}
