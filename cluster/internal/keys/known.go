package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// knownMembers lists the members to which this node may send its share of the root key while it is
// sealed. A sealed node cannot verify the MACs of member records. The list is therefore saved while
// the node is unsealed, in a file that the seal device encrypts and authenticates.
//
// When the leader distributes a new set of Shamir shares, it sends its own member list along with
// each share. A sealed node uses the leader's list only to decide who may receive that share. This
// is safe because the leader generated the set and already knows every share in it.
type knownMembers struct {
	mu   limit.Mutex // guards file
	file replica.SealedFile[knownFile]
}

type knownFile struct {
	Cluster []byte
	Members []knownMember // members verified when this node was last unsealed
	// Deals holds the member lists that the leader sent while this node was sealed. The key is the
	// number of the deal (set of Shamir shares) that the list came with.
	Deals map[uint64][]knownMember
}

type knownMember struct {
	ID                    string
	Key                   []byte // PKIX-encoded identity key
	Approved, Quarantined bool
}

func (k knownMember) equal(o knownMember) bool {
	return k.ID == o.ID && bytes.Equal(k.Key, o.Key) && k.Approved == o.Approved && k.Quarantined == o.Quarantined
}

var errUnverifiedMember = fmt.Errorf("this node is sealed, and did not verify that member while it was unsealed: %w",
	replica.ErrNotAllowed)

// checkAllowed returns nil if this sealed node may send its Shamir share to member m, and an error
// otherwise. The `deal` argument identifies the set of shares.
func (k *knownMembers) checkAllowed(ctx context.Context, cluster [16]byte, deal uint64, m fsm.Member) error {
	if err := k.mu.LockContext(ctx); err != nil {
		return err
	}
	defer k.mu.Unlock()
	file, _, err := k.file.Load(ctx)
	if err != nil {
		return err
	}
	same := func(o knownMember) bool {
		return o.ID == m.ID && bytes.Equal(o.Key, m.Key) && o.Approved && !o.Quarantined
	}
	if !bytes.Equal(file.Cluster, cluster[:]) ||
		!slices.ContainsFunc(file.Members, same) && !slices.ContainsFunc(file.Deals[deal], same) {
		return fmt.Errorf("%s: %w", m.ID, errUnverifiedMember)
	}
	return nil
}

// storeDealerList saves the member list that the leader sent with a share of the given deal (set of
// Shamir shares). It also drops the lists of deals that are no longer in use.
func (k *knownMembers) storeDealerList(ctx context.Context, cl fsm.Cluster, deal uint64, list []knownMember) error {
	if err := k.mu.LockContext(ctx); err != nil {
		return err
	}
	defer k.mu.Unlock()
	file, _, err := k.file.Load(ctx)
	if err != nil {
		return err
	}
	next := knownFile{Cluster: cl.ID[:], Deals: map[uint64][]knownMember{}}
	if bytes.Equal(file.Cluster, cl.ID[:]) {
		next.Members = file.Members
		maps.Copy(next.Deals, file.Deals)
	}
	maps.DeleteFunc(next.Deals, func(d uint64, _ []knownMember) bool { return d != cl.Deal && d < cl.RetiredBelow })
	next.Deals[deal] = list
	return k.file.Store(ctx, next)
}

// saveVerifiedMembers saves the members with valid MACs. It returns replica.ErrSealed on a sealed
// node.
func (km *Manager) saveVerifiedMembers(ctx context.Context) error {
	k := km.known
	if err := k.mu.LockContext(ctx); err != nil {
		return err
	}
	defer k.mu.Unlock()
	file, exists, err := k.file.Load(ctx)
	if err != nil {
		km.log.Warn("recreating the file of verified members", "error", err)
	}
	cl, ok := km.store.Cluster()
	if !ok {
		return replica.ErrNotInitialized
	}
	list, err := km.verifiedMembers(cl)
	if err != nil {
		return err
	}
	if exists && len(file.Deals) == 0 && bytes.Equal(file.Cluster, cl.ID[:]) &&
		slices.EqualFunc(file.Members, list, knownMember.equal) {
		return nil
	}
	return k.file.Store(ctx, knownFile{Cluster: cl.ID[:], Members: list})
}

func (km *Manager) verifiedMembers(cl fsm.Cluster) ([]knownMember, error) {
	ring, err := km.Keyring()
	if err != nil {
		return nil, err
	}
	var list []knownMember
	for _, m := range km.store.Members() {
		if err := replica.VerifyMAC(ring, cl, m, m.MAC); err != nil {
			if km.Sealed() {
				// the check failed because this node was just sealed, not because the MAC is wrong
				return nil, replica.ErrSealed
			}
			km.log.Error("a member's record was changed outside the cluster", "member", m.ID, "error", err)
			continue
		}
		list = append(list, knownMember{ID: m.ID, Key: m.Key, Approved: m.Approved, Quarantined: m.Quarantined})
	}
	return list, nil
}

// SyncVerifiedMembers saves the list of members whose records have valid MACs. A failure is logged,
// and the save is retried when the members or the Shamir shares next change.
func (km *Manager) SyncVerifiedMembers() {
	if err := km.saveVerifiedMembers(km.replica.Ctx); err != nil && !errors.Is(err, replica.ErrSealed) &&
		!errors.Is(err, replica.ErrNotInitialized) && km.replica.Ctx.Err() == nil {
		km.log.Error("the verified members were not written: while sealed this node may reject shares to new ones",
			"error", err)
	}
}
