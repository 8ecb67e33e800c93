// Package keys obtains, holds and rotates the cluster's keys. It unseals the node with Shamir
// shares from other nodes or from key holders, splits the root key into new shares for the voters
// (resharing), and runs the cluster's certificate authority. Unencrypted keys exist only in memory.
package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// Manager holds the keys of an unsealed node, and exchanges shares and keys with other members.
type Manager struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	unsealedKeys

	commit    CommitFunc
	Shares    *ShareFiles     // this node's Shamir shares of the root key
	known     *knownMembers   // members to which this node may send its share while it is sealed
	calls     callKeys        // single-use keys that decrypt shares and root keys from other members
	keyHolder keyHolderShares // key holder shares entered so far in a manual unseal
	next      nextRoot        // new root key, set while this leader rotates it

	Serving *ServingKeys
}

// CommitFunc commits a record about this node through the current leader. It waits until this node
// has applied the record, and returns the record's Raft log index.
type CommitFunc func(ctx context.Context, cmd fsm.Command) (index uint64, err error)

// NewManager opens the share files and the serving keys of a node. The manager starts sealed.
func NewManager(r *replica.Replica, commit CommitFunc) (_ *Manager, err error) {
	c := &Manager{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store, peers: r.Peers, commit: commit,
		known: &knownMembers{file: replica.NewSealedFile[knownFile](r, replica.MembersFile, replica.MembersFile)},
	}
	c.dropped = make(chan struct{}, 1)
	if c.Shares, err = openShareFiles(r.Path("shares"), r.Config.Seal, r.Config.ID); err != nil {
		return nil, err
	}
	if c.Serving, err = OpenServingKeys(r.Ctx, r.Config); err != nil {
		return nil, err
	}
	return c, nil
}

// unsealedKeys holds the keys of an unsealed node, in memory only. The keyring is an atomic pointer
// because every request reads it. The root key is needed only for resharing, rotation and backups.
type unsealedKeys struct {
	ring    atomic.Pointer[keyring.Keyring]
	dropped chan struct{} // capacity 1; signaled when the keys are dropped

	mu         sync.Mutex // guards writes to ring, and the fields below
	root       keyring.Root
	generation uint32
}

func (k *unsealedKeys) Sealed() bool { return k.ring.Load() == nil }

// Install unseals the node. It takes ownership of the keyring and the root key.
func (k *unsealedKeys) Install(ring *keyring.Keyring, root keyring.Root, generation uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if old := k.ring.Swap(ring); old != nil {
		old.Close()
	}
	k.root.Wipe()
	k.root, k.generation = root, generation
}

// Seal removes the keys from memory, zeroing them where Go allows it. It reports whether the node
// was unsealed before the call. Concurrent calls on the keyring either complete normally or return
// keyring.ErrClosed.
func (k *unsealedKeys) Seal() (was bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	old := k.ring.Swap(nil)
	if old != nil {
		old.Close()
	}
	k.root.Wipe()
	k.root = keyring.Root{}
	if old != nil {
		select {
		case k.dropped <- struct{}{}:
		default:
		}
	}
	return old != nil
}

// withRoot calls f with the root key, which f must not keep.
func (k *unsealedKeys) withRoot(f func(root keyring.Root, generation uint32) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.root.Valid() {
		return replica.ErrSealed
	}
	return f(k.root, k.generation)
}

// Close drops all keys and shares held in memory.
func (km *Manager) Close() {
	km.Seal()
	km.keyHolder.clear()
	km.calls.clear()
}

// Keyring returns the cluster's keyring, or ErrSealed if this node is sealed.
func (km *Manager) Keyring() (*keyring.Keyring, error) {
	if ring := km.ring.Load(); ring != nil {
		return ring, nil
	}
	if !km.replica.Initialized() {
		return nil, replica.ErrNotInitialized
	}
	return nil, replica.ErrSealed
}

// KeyLoader returns a loader for the wrapped keys in store.
func KeyLoader(store *fsm.Store) keyring.Loader {
	return func(purpose string, generation uint32) (keyring.WrappedKey, error) {
		k, ok := store.Key(purpose, generation)
		if !ok {
			return keyring.WrappedKey{}, keyring.ErrNoKey
		}
		return fromStoredKey(k), nil
	}
}

func fromStoredKey(k fsm.WrappedKey) keyring.WrappedKey {
	return keyring.WrappedKey{
		Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext,
	}
}

func ToStoredKey(k keyring.WrappedKey, created int64) fsm.WrappedKey {
	return fsm.WrappedKey{
		Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext,
		Created: created,
	}
}

// errWrongRoot means that a key is not the cluster's root key.
var errWrongRoot = errors.New("the key is not this cluster's root key")

// OpenKeyring opens the keyring with a root key that has not been verified yet. It verifies the key
// by comparing its fingerprint with the cluster record, and by checking that record's MAC.
func OpenKeyring(root keyring.Root, cl fsm.Cluster, load keyring.Loader) (*keyring.Keyring, error) {
	id := root.ID()
	if !bytes.Equal(id[:], cl.RootID) {
		return nil, errWrongRoot
	}
	ring, err := keyring.Open(root, cl.RootGeneration, cl.ID, load)
	if err != nil {
		return nil, fmt.Errorf("open the keyring: %w", err)
	}
	if err := verifyCluster(ring, cl); err != nil {
		ring.Close()
		return nil, err
	}
	return ring, nil
}

// verifyCluster verifies the MAC of the cluster record. The MAC protects the list of key holders
// and the public key that encrypts their copy of the root key.
func verifyCluster(ring *keyring.Keyring, cl fsm.Cluster) error {
	if err := replica.VerifyMAC(ring, cl, cl, cl.MAC); err != nil {
		return fmt.Errorf("the cluster record: %w", err)
	}
	return nil
}

// VerifyMember verifies a member's MAC. A sealed node cannot verify MACs, and returns nil.
func (km *Manager) VerifyMember(m fsm.Member) error {
	ring := km.ring.Load()
	if ring == nil {
		return nil
	}
	cl, _ := km.store.Cluster()
	if err := replica.VerifyMAC(ring, cl, m, m.MAC); err != nil {
		return fmt.Errorf("member %s: %w", m.ID, err)
	}
	return nil
}

// ComputeMAC returns the MAC of a record that is about to be proposed.
func (km *Manager) ComputeMAC(record fsm.MACed) ([]byte, error) {
	ring, err := km.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := km.store.Cluster()
	return replica.ComputeMAC(ring, cl, record)
}
