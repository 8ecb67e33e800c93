package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// knownMembers says to whom a sealed node may give its share. A sealed node cannot check MACs, and its log may have been
// edited on a disk. So while it is unsealed it writes the members whose MACs are right into a file that only its seal makes.
//
// A node that is sealed may be dealt a share too. The dealer knows every share of that deal, so its list of members is
// trusted for that deal, and for no other.
type knownMembers struct {
	mu   sync.Mutex // one caller at a time reads or writes the file
	file replica.SealedFile[knownFile]
}

type knownFile struct {
	Cluster []byte
	Members []knownMember            // as of the last time that this node was unsealed
	Deals   map[uint64][]knownMember // by deal number, of deals made since
}

type knownMember struct {
	ID                    string
	Key                   []byte // PKIX
	Approved, Quarantined bool
}

func (k knownMember) equal(o knownMember) bool {
	return k.ID == o.ID && bytes.Equal(k.Key, o.Key) && k.Approved == o.Approved && k.Quarantined == o.Quarantined
}

var errUnverifiedMember = fmt.Errorf("this node is sealed, and did not verify that member while it was unsealed: %w", replica.ErrNotAllowed)

// checkAllowed says whether a sealed node may give its share of a deal to a member.
func (k *knownMembers) checkAllowed(ctx context.Context, cluster [16]byte, deal uint64, m fsm.Member) error {
	k.mu.Lock()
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

// storeDealerList keeps the dealer's list of members, and forgets the lists of deals that cl says are over.
func (k *knownMembers) storeDealerList(ctx context.Context, cl fsm.Cluster, deal uint64, list []knownMember) error {
	k.mu.Lock()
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

// saveVerifiedMembers writes the members whose MACs are right into the file. It needs the keys.
func (c *Manager) saveVerifiedMembers(ctx context.Context) error {
	k := c.known
	k.mu.Lock()
	defer k.mu.Unlock()
	file, exists, err := k.file.Load(ctx)
	if err != nil {
		c.log.Warn("the file of verified members is made anew", "error", err)
	}
	cl, ok := c.store.Cluster()
	if !ok {
		return replica.ErrNotInitialised
	}
	list, err := c.verifiedMembers(cl)
	if err != nil {
		return err
	}
	if exists && len(file.Deals) == 0 && bytes.Equal(file.Cluster, cl.ID[:]) && slices.EqualFunc(file.Members, list, knownMember.equal) {
		return nil
	}
	return k.file.Store(ctx, knownFile{Cluster: cl.ID[:], Members: list})
}

func (c *Manager) verifiedMembers(cl fsm.Cluster) ([]knownMember, error) {
	ring, err := c.Keyring()
	if err != nil {
		return nil, err
	}
	var list []knownMember
	for _, m := range c.store.Members() {
		if err := replica.VerifyMAC(ring, cl, m, m.MAC); err != nil {
			if c.Sealed() {
				return nil, replica.ErrSealed // the keyring was closed meanwhile: that says nothing about the member
			}
			c.log.Error("a member's record was changed outside the cluster", "member", m.ID, "error", err)
			continue
		}
		list = append(list, knownMember{ID: m.ID, Key: m.Key, Approved: m.Approved, Quarantined: m.Quarantined})
	}
	return list, nil
}

// SyncVerifiedMembers calls rememberMembers in the background of a change. If it fails, the next change and the next deal try again.
func (c *Manager) SyncVerifiedMembers() {
	if err := c.saveVerifiedMembers(c.replica.Ctx); err != nil && !errors.Is(err, replica.ErrSealed) && !errors.Is(err, replica.ErrNotInitialised) && c.replica.Ctx.Err() == nil {
		c.log.Error("the verified members were not written: while sealed this node may refuse shares to new ones", "error", err)
	}
}
