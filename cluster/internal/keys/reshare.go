package keys

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Resharing gives the voters a new deal: a set of shares of the root key, with which they unseal
// each other. It has four steps:
//
//	propose  the index of this record is the deal's number
//	prove    every member stores its share under a new HSM key, reads it back, and proves that it has it
//	commit   the deal becomes the current one
//	retire   older shares are destroyed, once every member that proved its share has applied the commit
//
// If the leader fails midway, the next leader aborts the deal. The previous deal stays current,
// because none of its shares is destroyed until the new deal is proven and committed.
const (
	proofTimeout      = 10 * time.Second // time for the members to prove that they can read their shares
	maxReshareBackoff = 30 * time.Second // maximum wait after a failed reshare; the backoff starts at one second
	// MinVoters is the number of voters that a cluster needs before the root key is first split
	// into Shamir shares for the nodes.
	MinVoters = 3

	shareCheckInterval    = 2 * time.Second // how often the leader checks that members still have their shares
	maxShareCheckInterval = 5 * time.Minute // maximum backoff of the share check while a share is missing
)

// shareCheckBackoff spaces out the leader's checks for members that lack their Shamir share. A
// missing share triggers a reshare. Without the backoff, a member that cannot store its share
// (because its HSM is full, for example) would cause a reshare every two seconds.
type shareCheckBackoff struct {
	next  time.Time
	pause time.Duration
}

func (w *shareCheckBackoff) due(now time.Time) bool { return !now.Before(w.next) }

func (w *shareCheckBackoff) observe(lacking bool, now time.Time) {
	if w.pause *= 2; !lacking || w.pause == 0 {
		w.pause = shareCheckInterval
	}
	w.pause = min(w.pause, maxShareCheckInterval)
	w.next = now.Add(w.pause)
}

// ResharePlan describes the deal (the set of Shamir shares) that the current voters should hold.
type ResharePlan struct {
	holders    []string // members that should hold shares; empty disables auto-unseal
	threshold  int      // shares needed to recover the root key
	Reshare    bool     // whether the current shares differ from the plan
	RotateRoot bool     // whether the root key must be rotated as well
}

// PlanReshare compares the current deal (set of Shamir shares) with the current voters, and returns
// the deal that the voters should hold. For n voters, the threshold is n/2+1, like Raft's quorum.
// So there are enough shares whenever Raft has a quorum, and a minority of the nodes cannot recover
// the root key.
func (km *Manager) PlanReshare(cl fsm.Cluster, members []fsm.Member) (p ResharePlan) {
	voters := km.replica.Voters()
	for _, m := range members {
		if m.NonVoter { // a demoted member gets no new share, even if Raft still counts it as a voter
			voters = replica.Without(voters, m.ID)
			continue
		}
		if replica.IsTrusted(m) && slices.Contains(voters, m.ID) {
			p.holders = append(p.holders, m.ID)
		}
	}
	slices.Sort(p.holders)
	switch n := len(p.holders); {
	case cl.Development && n >= 1, // in a development cluster, a single node may hold the only share
		n >= MinVoters,
		// A cluster that shrank to two voters can still unseal automatically, but only with both
		// voters' shares.
		n == MinVoters-1 && cl.Deal != 0:
		p.threshold = len(voters)/2 + 1
	default:
		p.holders = nil
	}
	deal, ok := km.store.Deal(cl.Deal)
	p.Reshare = p.threshold > 0 &&
		(cl.Deal == 0 || !ok || deal.Threshold != p.threshold || deal.RootGeneration != cl.RootGeneration ||
			!slices.Equal(slices.Sorted(slices.Values(deal.Members)), p.holders))
	p.RotateRoot = km.rootRotationDue(cl, members, p.threshold)
	return p
}

// dealer splits the root key into new Shamir shares and distributes them to the voters. Each leader
// term has its own dealer.
type dealer struct {
	*Manager
	term *replica.Term

	lastAttempt time.Time     // when the last reshare ended
	backoff     time.Duration // wait before the next attempt; 0 after a success
	shareCheck  shareCheckBackoff
	lastLogged  string // last logged error of retireOldDeals
}

func (km *Manager) RunReshareTask(ctx context.Context, t *replica.Term) {
	d := &dealer{Manager: km, term: t}
	d.replica.Reconcile(ctx, func() error { return d.step(ctx) })
}

func (d *dealer) step(ctx context.Context) error {
	cl, ok := d.store.Cluster()
	if !ok || d.Sealed() {
		return nil
	}
	if cl.PendingDeal != 0 { // an earlier leader left this reshare unfinished
		if _, err := d.term.Propose(ctx, &fsm.DealAbort{Number: cl.PendingDeal}); err != nil {
			return fmt.Errorf("abort share set %d: %w", cl.PendingDeal, err)
		}
		d.log.Info("aborted a share set that had not committed", "share_set", cl.PendingDeal)
		return nil
	}
	if cl.Deal != 0 && cl.RetiredBelow < cl.Deal {
		if err := d.retireOldDeals(ctx, cl); err == nil {
			d.lastLogged = ""
		} else if err.Error() != d.lastLogged { // log each error only once
			d.lastLogged = err.Error()
			d.log.Info("older shares stay for now", "share_set", cl.Deal, "error", err)
		}
	}
	members, voters := d.store.Members(), d.replica.Voters()
	for _, id := range voters {
		if _, member := d.store.Member(id); !member {
			return nil // a removed member is still a Raft voter; try again once Raft has dropped it
		}
	}
	if time.Since(d.lastAttempt) < d.backoff {
		return nil
	}
	plan := d.PlanReshare(cl, members)
	if len(plan.holders) == 0 {
		if !plan.RotateRoot || promotionPending(members, voters) {
			return nil
		}
		return d.recordOutcome(d.rotateRootWithoutShares(ctx, cl))
	}
	if plan.threshold > len(plan.holders) {
		return nil
	}
	if !plan.RotateRoot && !plan.Reshare && !d.rotationRequested(fsm.KeyNodeShares) {
		if !d.shareCheck.due(time.Now()) {
			return nil
		}
		lacks := d.findMissingShares(ctx, cl, plan.holders)
		d.shareCheck.observe(len(lacks) > 0, time.Now())
		if len(lacks) == 0 {
			return nil
		}
		d.log.Warn("members lack a share of the current share set; resharing", "share_set", cl.Deal, "members", lacks)
	}
	return d.recordOutcome(d.reshare(ctx, cl, plan))
}

// recordOutcome updates the backoff after a reshare, and returns err.
func (d *dealer) recordOutcome(err error) error {
	if d.backoff = min(2*d.backoff+time.Second, maxReshareBackoff); err == nil {
		d.backoff = 0
	}
	d.lastAttempt = time.Now()
	return err
}

// promotionPending reports whether a member is about to become a voter. A root key rotation waits
// for such promotions, because only voters get Shamir shares of the new key.
func promotionPending(members []fsm.Member, voters []string) bool {
	return slices.ContainsFunc(members, func(m fsm.Member) bool {
		return replica.IsTrusted(m) && !m.NonVoter && !slices.Contains(voters, m.ID)
	})
}

// findMissingShares returns the reachable members that should hold a share of the current deal (set
// of Shamir shares) but cannot read it. A member may never have stored its share, or may have lost
// it when a disk or an HSM failed.
func (d *dealer) findMissingShares(ctx context.Context, cl fsm.Cluster, ids []string) []string {
	deal, _ := d.store.Deal(cl.Deal)
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	lacks := replica.MapConcurrently(ids, func(id string) bool {
		if id == d.cfg.ID {
			held, err := d.HeldShares(ctx)
			return err == nil && !slices.Contains(held, cl.Deal)
		}
		status, err := d.peers.Client(id).Status(ctx, &peerpb.StatusRequest{Deals: true})
		// Report the share as missing only if the member has already applied the log entry that
		// committed this set of shares.
		return err == nil && status.Applied >= deal.Changed && !slices.Contains(status.Deals, cl.Deal)
	})
	var lacking []string
	for i, id := range ids {
		if lacks[i] {
			lacking = append(lacking, id)
		}
	}
	return lacking
}

// reshare creates a new deal (a set of Shamir shares): it proposes the deal, distributes the
// shares, and commits it.
func (d *dealer) reshare(ctx context.Context, cl fsm.Cluster, plan ResharePlan) error {
	ids := plan.holders
	for _, id := range ids {
		m, ok := d.store.Member(id)
		if !ok {
			return replica.ErrUnknownMember
		}
		if err := d.VerifyMember(m); err != nil {
			return err
		}
	}
	nodeSecret, deal, list, err := shares.Split(cl.ID, shares.NodeSet, plan.threshold, len(ids))
	if err != nil {
		return err
	}
	defer nodeSecret.Wipe()
	defer WipeShares(list)
	body, err := deal.MarshalBinary()
	if err != nil {
		return err
	}
	var renewal *rootRotation
	proposal := fsm.Deal{Body: body, Members: ids, Threshold: plan.threshold}
	wrap := func(root keyring.Root, generation uint32) (err error) {
		proposal.RootGeneration = generation
		proposal.Root, err = wrapRoot(cl.ID, root, generation, deal.ID, nodeSecret)
		return err
	}
	if plan.RotateRoot {
		renewal = newRootRotation(cl)
		defer renewal.root.Wipe()
		err = wrap(renewal.root, renewal.generation)
	} else {
		err = d.withRoot(wrap)
	}
	if err != nil {
		return fmt.Errorf("wrap the root key: %w", err)
	}
	result, err := d.term.Propose(ctx, &fsm.DealPropose{Deal: proposal})
	if err != nil {
		return fmt.Errorf("propose a share set: %w", err)
	}
	number := result.Index
	provers, why := d.distributeShares(ctx, cl, number, deal, ids, list)
	if need := ProofsNeeded(len(ids), plan.threshold); len(provers) < need {
		_, abort := d.term.Propose(ctx, &fsm.DealAbort{Number: number})
		return fmt.Errorf("share set %d: %d of %d shares proven, %d needed: %w", number, len(provers), len(ids), need,
			errors.Join(why, abort))
	}
	if renewal != nil {
		if err := d.commitRoot(ctx, cl, renewal, number, provers); err != nil {
			return fmt.Errorf("rotate the root key with share set %d: %w", number, err)
		}
	} else if _, err := d.term.Propose(ctx, &fsm.DealCommit{Number: number, Provers: provers}); err != nil {
		return fmt.Errorf("commit share set %d: %w", number, err)
	}
	d.log.Info("distributed node shares", "share_set", number, "members", ids, "threshold", plan.threshold, "provers", provers)
	return nil
}

// ProofsNeeded returns how many of the n members must prove that they can read their new Shamir
// share before the shares are committed. The result is at least a majority. Where possible it
// exceeds the threshold, so that the cluster can lose a node and still unseal.
func ProofsNeeded(n, threshold int) int { return max(n/2+1, min(n, threshold+1)) }

func wrapRoot(
	cluster [16]byte, root keyring.Root, generation uint32, deal shares.DealID, nodeSecret secret.Bytes,
) ([]byte, error) {
	return keyring.WrapForNodes(nodeSecret, root, keyring.Context{Cluster: cluster, Generation: generation, Deal: deal})
}

// distributeShares sends each member in ids its Shamir share. It returns the members that proved
// that they can read their share, in the order of ids.
func (d *dealer) distributeShares(
	ctx context.Context, cl fsm.Cluster, number uint64, deal shares.Deal, ids []string, list []shares.Share,
) (provers []string, why error) {
	ctx, cancel := context.WithTimeout(ctx, proofTimeout)
	defer cancel()
	errs := replica.MapConcurrently(ids, func(id string) error {
		return d.sendShare(ctx, cl, number, deal, id, list[slices.Index(ids, id)])
	})
	for i, id := range ids {
		if errs[i] != nil {
			why = errors.Join(why, fmt.Errorf("%s: %w", id, errs[i]))
		} else {
			provers = append(provers, id)
		}
	}
	return provers, why
}

func (d *dealer) sendShare(
	ctx context.Context, cl fsm.Cluster, number uint64, deal shares.Deal, id string, share shares.Share,
) error {
	nonce := make([]byte, 32)
	rand.Read(nonce)
	if id == d.cfg.ID {
		if err := d.saveVerifiedMembers(ctx); err != nil {
			return err
		}
		back, err := d.Shares.Put(ctx, number, deal, share)
		if err != nil {
			return err
		}
		defer back.Wipe()
		return shares.VerifyProof(share, nonce, number, id, shares.Prove(back, nonce, number, id))
	}
	peer := d.peers.Client(id)
	call, err := peer.CallKey(ctx, &peerpb.CallKeyRequest{})
	if err != nil {
		return replica.FromStatusError(err)
	}
	known, err := d.verifiedMembers(cl)
	if err != nil {
		return err
	}
	bare, err := share.MarshalBinary()
	if err != nil {
		return err
	}
	defer clear(bare)
	plain, err := encodeSharePayload(bare, known)
	if err != nil {
		return err
	}
	defer clear(plain)
	sealed, err := hybrid.Seal(call.PublicKey, dealInfo(cl.ID, number, id), plain)
	if err != nil {
		return err
	}
	reply, err := peer.StoreShare(ctx, &peerpb.StoreShareRequest{
		Deal: number, CallKey: call.Id, Sealed: sealed, Nonce: nonce,
	})
	if err != nil {
		return replica.FromStatusError(err)
	}
	return shares.VerifyProof(share, nonce, number, id, reply.Proof)
}

// dealInfo returns the HPKE info parameter for encrypting a new share to a member. It binds the
// ciphertext to the share set's number and to the recipient.
func dealInfo(cluster [16]byte, number uint64, node string) []byte {
	b := aad.AppendString(nil, "hizo/share/deal/v1")
	b = aad.AppendBytes(b, cluster[:])
	b = aad.AppendUint64(b, number)
	return aad.AppendString(b, node)
}

// retireOldDeals tells the members, through the Raft log, to destroy their old Shamir shares. It
// first waits until every member that confirmed its new share has also applied the log entry that
// committed the new shares. Otherwise a member that restarts could still need the old shares after
// they are gone.
func (d *dealer) retireOldDeals(ctx context.Context, cl fsm.Cluster) error {
	deal, ok := d.store.Deal(cl.Deal)
	if !ok {
		return fmt.Errorf("share set %d is not in the state", cl.Deal)
	}
	for _, id := range deal.Provers {
		if _, member := d.store.Member(id); !member || id == d.cfg.ID {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		status, err := d.peers.Client(id).Status(ctx, &peerpb.StatusRequest{})
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w", id, replica.FromStatusError(err))
		}
		if status.Applied < deal.Changed {
			return fmt.Errorf("%s has not applied the commit yet", id)
		}
	}
	_, err := d.term.Propose(ctx, &fsm.DealRetire{Number: cl.Deal})
	return err
}
