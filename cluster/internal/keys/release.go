package keys

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// ReleaseNonceSize is the length of the nonce that tells the records of two releases apart.
const ReleaseNonceSize = 16

// ReleaseShare gives this node's share of a deal to a member that asks, encrypted to its key.
//
// The share leaves only after the record of its release has committed and this node has found that record in its own log: a
// leader's word is not enough. Apply checks the record too, as of the log: it refuses members that are unknown, not approved or
// quarantined, and all while the cluster is sealed. This node checks the member itself before and after.
func (c *Manager) ReleaseShare(ctx context.Context, to fsm.Member, number uint64, public []byte) ([]byte, error) {
	if err := hybrid.CheckPublic(public); err != nil {
		return nil, err
	}
	cl, ok := c.store.Cluster()
	if !ok {
		return nil, replica.ErrNotInitialised
	}
	stored, err := c.waitForDeal(ctx, number)
	if err != nil {
		return nil, err
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return nil, err
	}
	share, err := c.Shares.get(ctx, number, deal)
	if err != nil {
		return nil, err
	}
	defer share.Wipe()
	if replica.IsTrusted(to) { // otherwise Apply refuses, and puts the refusal on record
		if err := c.authorizeRelease(ctx, to, number); err != nil {
			return nil, err
		}
	}
	release := fsm.ShareRelease{Deal: number, Holder: c.cfg.ID, Node: to.ID, Nonce: make([]byte, ReleaseNonceSize)}
	rand.Read(release.Nonce)
	if _, err := c.commit(ctx, replica.NodeCommand(c.cfg.ID, &release, ShareReleaseAudit(release))); err != nil {
		return nil, err
	}
	if err := c.authorizeRelease(ctx, to, number); err != nil {
		return nil, err
	}
	plain, err := share.MarshalBinary()
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	return hybrid.Seal(public, shareInfo(cl.ID, number, c.cfg.ID, to.ID), plain)
}

// waitForDeal waits up to two seconds for a deal to be in force here: the member that asks may have applied its commit before
// this node.
func (c *Manager) waitForDeal(ctx context.Context, number uint64) (fsm.Deal, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for {
		changed := c.store.Changed()
		cl, _ := c.store.Cluster()
		if cl.Deal == number {
			if deal, ok := c.store.Deal(number); ok {
				return deal, nil
			}
		}
		if cl.Deal > number {
			return fsm.Deal{}, dealReplacedError(number, cl)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fsm.Deal{}, fmt.Errorf("deal %d is not known here yet", number)
		}
	}
}

func dealReplacedError(number uint64, cl fsm.Cluster) error {
	return fmt.Errorf("deal %d was replaced by deal %d", number, cl.Deal)
}

// authorizeRelease decides by what this node itself knows: its own state, and the MACs that it checks now or has checked while it
// was unsealed.
func (c *Manager) authorizeRelease(ctx context.Context, to fsm.Member, number uint64) error {
	cl, _ := c.store.Cluster()
	m, ok := c.store.Member(to.ID)
	switch {
	case cl.Sealed:
		return replica.ErrSealed
	case !ok || !bytes.Equal(m.Key, to.Key) || !replica.IsTrusted(m):
		return fmt.Errorf("%s is not an approved member: %w", to.ID, replica.ErrNotAllowed)
	case cl.Deal != number:
		return dealReplacedError(number, cl)
	}
	if c.Sealed() {
		return c.known.checkAllowed(ctx, cl.ID, number, m)
	}
	return c.VerifyMember(m)
}

func ShareReleaseAudit(r fsm.ShareRelease) fsm.Audit {
	return fsm.Audit{
		Action: "share.release", Resource: "node/" + r.Node, Decision: fsm.Allowed,
		Detail: fmt.Sprintf("holder=%s epoch=%d nonce=%x", r.Holder, r.Deal, r.Nonce),
	}
}

// shareInfo binds an encrypted share to its deal, the node that gives it and the node that gets it.
func shareInfo(cluster [16]byte, number uint64, holder, node string) []byte {
	b := aad.AppendString(nil, "hizo/share/release/v1")
	b = aad.AppendBytes(b, cluster[:])
	b = aad.AppendUint64(b, number)
	b = aad.AppendString(b, holder)
	return aad.AppendString(b, node)
}
