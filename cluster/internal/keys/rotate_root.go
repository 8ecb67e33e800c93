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

// rootRotation is a new root key that is not in force yet.
//
// The shares of a deal open its root key for ever, together with an old log or backup. So the root key is replaced when a
// member that holds a share was removed, and when the threshold grows. One record brings the new root key, the deal of its
// shares, and new keys for vaults into force.
type rootRotation struct {
	root       keyring.Root
	generation uint32
}

func newRootRotation(cl fsm.Cluster) *rootRotation {
	return &rootRotation{root: keyring.NewRoot(), generation: cl.RootGeneration + 1}
}

func (r *rootRotation) wipe() { r.root.Wipe() }

// nextRoot is the root key that this leader is about to put in force.
type nextRoot struct {
	mu   sync.Mutex // guards root, and makes rootRenewed run once at a time
	root keyring.Root
}

// rootRotationDue says whether the root key has to be renewed: somebody asked for it, a former member holds a share of the deal in
// force, or the next deal has a higher threshold than that.
func (c *Manager) rootRotationDue(cl fsm.Cluster, members []fsm.Member, threshold int) bool {
	if c.rotationRequested(fsm.KeyRoot) && (cl.Deal != 0 || len(members) == 1) {
		return true
	}
	if cl.Deal == 0 {
		return false
	}
	deal, ok := c.store.Deal(cl.Deal)
	if !ok {
		return false
	}
	if threshold > deal.Threshold && !cl.Development {
		return true
	}
	for _, id := range deal.Members {
		i := slices.IndexFunc(members, func(m fsm.Member) bool { return m.ID == id })
		if i < 0 || threshold == 0 && members[i].NonVoter { // threshold 0: no deal without this member will follow
			return true
		}
	}
	return false
}

// rotationRequested says whether somebody, or a schedule, has asked for a renewal that is not done yet.
func (c *Manager) rotationRequested(subject string) bool {
	k, ok := c.store.KeyRotation(subject)
	return ok && k.Due != 0
}

// rotateRootWithoutShares renews the root key without a deal, where too few members are left for one. From then on only operators can
// unseal.
func (d *dealer) rotateRootWithoutShares(ctx context.Context, cl fsm.Cluster) error {
	r := newRootRotation(cl)
	defer r.wipe()
	if err := d.commitRoot(ctx, cl, r, 0, nil); err != nil {
		return fmt.Errorf("renew the root key without new shares for nodes: %w", err)
	}
	d.log.Warn("the root key was renewed and no node set is left: only operators can unseal, until there are three voters again")
	return nil
}

// commitRoot puts a new root key in force, together with a deal (number 0: without one). The record has every key of the
// cluster wrapped anew, new generations of the keys for vaults, gossip and audit records, and the root key sealed to the
// operators' key. If a key was added meanwhile, Apply refuses the record and the next deal tries again.
//
// The keys for MACs, fingerprints, passwords and the CA, and the audit key pair, keep their generation. Replacing them would
// mean rewriting every record that they cover, and whoever wants to read them in an old log needs the old root key and a quorum
// of the old HSMs.
func (d *dealer) commitRoot(ctx context.Context, cl fsm.Cluster, r *rootRotation, number uint64, provers []string) error {
	ring, err := d.Keyring()
	if err != nil {
		return err
	}
	if err := verifyCluster(ring, cl); err != nil { // it names the operators' key, to which the new root key is sealed
		return err
	}
	body := fsm.RootKeyRotate{Deal: number, Provers: provers, RootGeneration: r.generation}
	next := cl
	if body.Keys, next.AuditGeneration, err = d.rewrap(ring, cl, r); err != nil {
		return err
	}
	deal, err := OperatorDeal(cl)
	if err != nil {
		return err
	}
	id := r.root.ID()
	body.RootID = id[:]
	if body.OperatorRoot, err = keyring.SealForOperators(cl.OperatorKey, r.root, keyring.Context{Cluster: cl.ID, Generation: r.generation, Deal: deal.ID}); err != nil {
		return err
	}
	next.RootGeneration, next.RootID, next.OperatorRoot = body.RootGeneration, body.RootID, body.OperatorRoot
	if body.MAC, err = replica.ComputeMAC(ring, next, next); err != nil {
		return err
	}

	d.next.set(copyRoot(r.root))
	defer d.next.set(keyring.Root{})
	reads := []fsm.Read{{Object: fsm.ObjCluster, Index: d.store.Index(fsm.ObjCluster)}}
	_, err = d.term.ProposeOn(ctx, reads, &body, fsm.Audit{
		Action: "root.rotate", Resource: "cluster", Decision: fsm.Allowed, Detail: fmt.Sprintf("generation=%d epoch=%d", r.generation, number),
	})
	if err != nil {
		return err
	}
	now, _ := d.store.Cluster()
	d.adoptRootKey(now)
	return nil
}

// rewrap wraps every key under a new root key, in the order that they are stored in, and adds new generations of those that are
// renewed with it.
func (d *dealer) rewrap(ring *keyring.Keyring, cl fsm.Cluster, r *rootRotation) (keys []fsm.WrappedKey, auditGeneration uint32, err error) {
	ofVault := func(purpose string) bool { return strings.HasPrefix(purpose, keyring.Vault("")) }
	newest := newestGenerations(d.store.Keys())
	renewed := func(purpose string) bool {
		return purpose == keyring.Audit || purpose == keyring.Gossip || ofVault(purpose)
	}
	// A key that encrypts nothing and has a successor is left out, and so dropped.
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

// set replaces the root key and wipes the one before.
func (x *nextRoot) set(root keyring.Root) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.root.Valid() {
		x.root.Wipe()
	}
	x.root = root
}

// adoptRootKey has an unsealed node follow a new root key. The leader that made it has it. Every other node drops its keys, and
// gets the new root key from the shares that were dealt with it.
func (c *Manager) adoptRootKey(cl fsm.Cluster) {
	ring := c.ring.Load()
	if ring == nil || ring.RootGeneration() == cl.RootGeneration {
		return
	}
	c.next.mu.Lock()
	defer c.next.mu.Unlock()
	if ring = c.ring.Load(); ring == nil || ring.RootGeneration() == cl.RootGeneration {
		return
	}
	if c.next.root.Valid() {
		root := copyRoot(c.next.root)
		if fresh, err := OpenKeyring(root, cl, KeyLoader(c.store)); err == nil {
			c.Install(fresh, root, cl.RootGeneration)
			c.log.Info("the root key was renewed", "generation", cl.RootGeneration)
			return
		}
		root.Wipe()
	}
	c.Seal()
	c.log.Info("the root key was renewed: this node fetches the new one", "generation", cl.RootGeneration)
}

func copyRoot(root keyring.Root) keyring.Root {
	c, _ := keyring.RootFrom(root.Bytes().Clone()) // of the same length, so a root again
	return c
}
