package keys

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// rootRotation is a new root key that has not been committed yet.
//
// Issuing new Shamir shares of the same root key is not always enough, because the old shares could
// still recover that key from an old log or backup. The root key itself is therefore rotated when a
// member that holds a share is removed, and when the share threshold increases.
type rootRotation struct {
	root       keyring.Root
	generation uint32
}

func newRootRotation(cl fsm.Cluster) *rootRotation {
	return &rootRotation{root: keyring.NewRoot(), generation: cl.RootGeneration + 1}
}

// nextRoot is the root key that this leader is about to commit.
type nextRoot struct {
	mu   sync.Mutex // guards root, and serializes adoptRootKey
	root keyring.Root
}

// rootRotationDue reports whether the root key must be rotated. That is the case if a rotation was
// requested, if a former member holds one of the current Shamir shares, or if the next set of
// shares will have a higher threshold.
func (km *Manager) rootRotationDue(cl fsm.Cluster, members []fsm.Member, threshold int) bool {
	if km.rotationRequested(fsm.KeyRoot) && (cl.Deal != 0 || len(members) == 1) {
		return true
	}
	if cl.Deal == 0 {
		return false
	}
	deal, ok := km.store.Deal(cl.Deal)
	if !ok {
		return false
	}
	if threshold > deal.Threshold && !cl.Development {
		return true
	}
	for _, id := range deal.Members {
		i := slices.IndexFunc(members, func(m fsm.Member) bool { return m.ID == id })
		// If a member that holds a share was removed, the root key must be rotated. If the member
		// was only demoted, a rotation is needed only if no new shares will be issued (threshold
		// 0).
		if i < 0 || threshold == 0 && members[i].NonVoter {
			return true
		}
	}
	return false
}

// rotationRequested reports whether a manual or scheduled rotation of the named key is pending.
func (km *Manager) rotationRequested(subject string) bool {
	k, ok := km.store.KeyRotation(subject)
	return ok && k.Due != 0
}

// rotateRootWithoutShares rotates the root key when too few voters remain to hold Shamir shares of
// it. Afterwards only key holders can unseal the cluster.
func (d *dealer) rotateRootWithoutShares(ctx context.Context, cl fsm.Cluster) error {
	r := newRootRotation(cl)
	defer r.root.Wipe()
	if err := d.commitRoot(ctx, cl, r, 0, nil); err != nil {
		return fmt.Errorf("rotate the root key without new shares for nodes: %w", err)
	}
	d.log.Warn("the root key was rotated without node shares: only key holders can unseal, until there are three voters again")
	return nil
}

// commitRoot commits a new root key together with the deal (set of Shamir shares) that has the
// given number, or with no deal if the number is 0. The record contains:
//   - all existing keys, wrapped under the new root key;
//   - new generations of the vault, gossip and audit keys;
//   - the new root key, encrypted to the key holders' public key.
//
// If a key was added meanwhile, the state machine rejects the record, and the next reshare tries
// again.
//
// The audit key pair and the keys for MACs, fingerprints, passwords and the CA are only rewrapped.
// Replacing them would mean rewriting every record that they protect.
func (d *dealer) commitRoot(
	ctx context.Context, cl fsm.Cluster, r *rootRotation, number uint64, provers []string,
) error {
	ring, err := d.Keyring()
	if err != nil {
		return err
	}
	// Verify the cluster record first, because the new root key will be encrypted to a public key
	// from that record.
	if err := verifyCluster(ring, cl); err != nil {
		return err
	}
	body := fsm.RootKeyRotate{Deal: number, Provers: provers, RootGeneration: r.generation}
	next := cl
	if body.Keys, next.AuditGeneration, err = d.rewrap(ring, cl, r); err != nil {
		return err
	}
	deal, err := KeyHolderDeal(cl)
	if err != nil {
		return err
	}
	id := r.root.ID()
	body.RootID = id[:]
	if body.KeyHolderRoot, err = keyring.SealForKeyHolders(cl.KeyHolderKey, r.root, keyring.Context{
		Cluster: cl.ID, Generation: r.generation, Deal: deal.ID,
	}); err != nil {
		return err
	}
	next.RootGeneration, next.RootID, next.KeyHolderRoot = body.RootGeneration, body.RootID, body.KeyHolderRoot
	if body.MAC, err = replica.ComputeMAC(ring, next, next); err != nil {
		return err
	}

	d.next.set(copyRoot(r.root))
	defer d.next.set(keyring.Root{})
	reads := []fsm.Read{{Object: fsm.ObjCluster, Index: d.store.Index(fsm.ObjCluster)}}
	_, err = d.term.ProposeOn(ctx, reads, &body, fsm.Audit{
		Action: "root.rotate", Resource: "cluster", Decision: fsm.Allowed, Detail: fmt.Sprintf("generation=%d epoch=%d",
			r.generation, number),
	})
	if err != nil {
		return err
	}
	now, _ := d.store.Cluster()
	d.adoptRootKey(now)
	return nil
}

// rewrap wraps every key under a new root key, and adds new generations of the vault, gossip and
// audit keys. The result is in the order in which the state stores keys.
func (d *dealer) rewrap(
	ring *keyring.Keyring, cl fsm.Cluster, r *rootRotation,
) (keys []fsm.WrappedKey, auditGeneration uint32, err error) {
	ofVault := func(purpose string) bool { return strings.HasPrefix(purpose, keyring.Vault("")) }
	newest := newestGenerations(d.store.Keys())
	renewed := func(purpose string) bool {
		return purpose == keyring.Audit || purpose == keyring.Gossip || ofVault(purpose)
	}
	// Drop old generations of vault keys that no longer wrap a data key.
	stored := slices.DeleteFunc(d.store.Keys(), func(k fsm.WrappedKey) bool {
		return ofVault(k.Purpose) && k.Live == 0 && k.Generation < newest[k.Purpose]
	})
	if len(stored)+len(newest) > fsm.MaxKeys {
		d.log.Error("there are too many key generations for new ones of the vaults: they keep theirs, under the new root key",
			"generations", len(stored), "limit", fsm.MaxKeys)
		renewed = func(purpose string) bool { return purpose == keyring.Audit || purpose == keyring.Gossip }
	} else {
		stored = slices.DeleteFunc(stored, func(k fsm.WrappedKey) bool { return ofVault(k.Purpose) && k.Live == 0 })
	}
	old := make([]keyring.WrappedKey, len(stored))
	for i, k := range stored {
		old[i] = fromStoredKey(k)
	}
	rewrapped, err := ring.RewrapAll(old, r.root, r.generation)
	if err != nil {
		return nil, 0, err
	}
	for i, k := range rewrapped {
		keys = append(keys, ToStoredKey(k, stored[i].Created))
	}
	maker, err := keyring.Open(r.root, r.generation, cl.ID, keyring.Static())
	if err != nil {
		return nil, 0, err
	}
	defer maker.Close()
	created, auditGeneration := d.store.Time(), cl.AuditGeneration
	for purpose, newest := range newest {
		if !renewed(purpose) {
			continue
		}
		k, err := maker.Generate(purpose, newest+1)
		if err != nil {
			return nil, 0, err
		}
		if purpose == keyring.Audit {
			auditGeneration = newest + 1
		}
		keys = append(keys, ToStoredKey(k, created))
	}
	slices.SortFunc(keys, func(a, b fsm.WrappedKey) int {
		return cmp.Or(strings.Compare(a.Purpose, b.Purpose), cmp.Compare(a.Generation, b.Generation))
	})
	return keys, auditGeneration, nil
}

func newestGenerations(list []fsm.WrappedKey) map[string]uint32 {
	newest := make(map[string]uint32)
	for _, k := range list {
		newest[k.Purpose] = max(newest[k.Purpose], k.Generation)
	}
	return newest
}

// set replaces the root key and wipes the previous one.
func (x *nextRoot) set(root keyring.Root) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.root.Wipe()
	x.root = root
}

// adoptRootKey switches an unsealed node to a rotated root key. The leader that generated the key
// already has it. Every other node seals itself, and then recovers the key from the new shares.
func (km *Manager) adoptRootKey(cl fsm.Cluster) {
	ring := km.ring.Load()
	if ring == nil || ring.RootGeneration() == cl.RootGeneration {
		return
	}
	km.next.mu.Lock()
	defer km.next.mu.Unlock()
	if ring = km.ring.Load(); ring == nil || ring.RootGeneration() == cl.RootGeneration {
		return
	}
	if km.next.root.Valid() {
		root := copyRoot(km.next.root)
		if fresh, err := OpenKeyring(root, cl, KeyLoader(km.store)); err == nil {
			km.Install(fresh, root, cl.RootGeneration)
			km.log.Info("the root key was rotated", "generation", cl.RootGeneration)
			return
		}
		root.Wipe()
	}
	km.Seal()
	km.log.Info("the root key was rotated: this node fetches the new one", "generation", cl.RootGeneration)
}

func copyRoot(root keyring.Root) keyring.Root {
	c, _ := keyring.RootFrom(root.Bytes().Clone()) // cannot fail: the length is unchanged
	return c
}
