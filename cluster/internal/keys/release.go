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

// ReleaseNonceSize is the length in bytes of the nonce that makes each fsm.ShareRelease record
// unique.
const ReleaseNonceSize = 16

// ReleaseShare returns this node's share of a deal (a set of Shamir shares) to the requesting
// member, encrypted to the given HPKE public key.
//
// Every release is audited. This node returns the share only after it has found the audit record in
// its own log, because a compromised leader could falsely report a commit.
//
// The state machine rejects the release if the member is unknown, unapproved or quarantined, or if
// the cluster is sealed. This node also runs its own checks, before and after the commit.
func (km *Manager) ReleaseShare(ctx context.Context, to fsm.Member, number uint64, public []byte) ([]byte, error) {
	if err := hybrid.CheckPublic(public); err != nil {
		return nil, err
	}
	cl, ok := km.store.Cluster()
	if !ok {
		return nil, replica.ErrNotInitialized
	}
	stored, err := km.waitForDeal(ctx, number)
	if err != nil {
		return nil, err
	}
	deal, err := parseDeal(stored)
	if err != nil {
		return nil, err
	}
	share, err := km.Shares.get(ctx, number, deal)
	if err != nil {
		return nil, err
	}
	defer share.Wipe()
	// Run the local checks only for a trusted member. For an untrusted member, the commit below
	// denies the request and audits the denial.
	if replica.IsTrusted(to) {
		if err := km.authorizeRelease(ctx, to, number); err != nil {
			return nil, err
		}
	}
	release := fsm.ShareRelease{Deal: number, Holder: km.cfg.ID, Node: to.ID, Nonce: make([]byte, ReleaseNonceSize)}
	rand.Read(release.Nonce)
	if _, err := km.commit(ctx, replica.NodeCommand(km.cfg.ID, &release, ShareReleaseAudit(release))); err != nil {
		return nil, err
	}
	if err := km.authorizeRelease(ctx, to, number); err != nil {
		return nil, err
	}
	plain, err := share.MarshalBinary()
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	return hybrid.Seal(public, shareInfo(cl.ID, number, km.cfg.ID, to.ID), plain)
}

// waitForDeal waits up to two seconds for a deal (a set of Shamir shares) to become current on this
// node, which may lag behind the member that requests a share.
func (km *Manager) waitForDeal(ctx context.Context, number uint64) (fsm.Deal, error) {
	var cl fsm.Cluster
	km.replica.AwaitState(ctx, 2*time.Second, func() bool {
		cl, _ = km.store.Cluster()
		return cl.Deal >= number
	})
	if cl.Deal > number {
		return fsm.Deal{}, dealReplacedError(number, cl)
	}
	deal, ok := km.store.Deal(number)
	if !ok || cl.Deal != number {
		return fsm.Deal{}, fmt.Errorf("share set %d is not known here yet", number)
	}
	return deal, nil
}

func dealReplacedError(number uint64, cl fsm.Cluster) error {
	return fmt.Errorf("share set %d was replaced by share set %d", number, cl.Deal)
}

// authorizeRelease checks that this node is allowed to send its Shamir share to the given member.
// It uses only local state, because the leader could be compromised. An unsealed node verifies the
// member's MAC. A sealed node consults its saved list of verified members.
func (km *Manager) authorizeRelease(ctx context.Context, to fsm.Member, number uint64) error {
	cl, _ := km.store.Cluster()
	m, ok := km.store.Member(to.ID)
	switch {
	case cl.Sealed:
		return replica.ErrSealed
	case !ok || !bytes.Equal(m.Key, to.Key) || !replica.IsTrusted(m):
		return fmt.Errorf("%s is not an approved member: %w", to.ID, replica.ErrNotAllowed)
	case cl.Deal != number:
		return dealReplacedError(number, cl)
	}
	if km.Sealed() {
		return km.known.checkAllowed(ctx, cl.ID, number, m)
	}
	return km.VerifyMember(m)
}

func ShareReleaseAudit(r fsm.ShareRelease) fsm.Audit {
	return fsm.Audit{
		Action: "share.release", Resource: "node/" + r.Node, Decision: fsm.Allowed,
		Detail: fmt.Sprintf("holder=%s epoch=%d nonce=%x", r.Holder, r.Deal, r.Nonce),
	}
}

// shareInfo returns the HPKE info parameter for encrypting a share that one member sends to
// another. It binds the ciphertext to the share set's number, the sender and the recipient.
func shareInfo(cluster [16]byte, number uint64, holder, node string) []byte {
	b := aad.AppendString(nil, "hizo/share/release/v1")
	b = aad.AppendBytes(b, cluster[:])
	b = aad.AppendUint64(b, number)
	b = aad.AppendString(b, holder)
	return aad.AppendString(b, node)
}
