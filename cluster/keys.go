package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// KeyManager gets the cluster's keys, keeps them, and gives them to other members:
//
//	keys.go                  the keys in memory, and MACs of stored records
//	keys_unseal.go           a sealed node collects shares from other nodes
//	keys_unseal_operators.go operators enter their shares at this node
//	keys_release.go          this node gives its share to a sealed member
//	keys_root.go             this node hands the root key to the others after operators unsealed it
//	keys_deal.go             the leader deals shares to the voters; keys_deal_member.go is a member's end of that
//	keys_sharefile.go        this node's shares on the disk; keys_known.go: the members that it has verified
//	keys_renew.go            schedules, vault keys; keys_renew_root.go, keys_renew_operators.go: root key, operators' shares
//	keys_certificate.go      the cluster's certificate authority, whose key is one of these
//	keys_serving.go          the keys in memory with which this node answers clients
type KeyManager struct {
	*common
	heldKeys

	node     recorder
	caughtUp func() bool    // with the leader
	files    *shareFiles    // this node's shares
	known    *knownMembers  // whom a sealed node may give its share
	calls    callKeys       // for messages from other members
	operator operatorShares // entered here, not enough yet
	next     nextRoot       // while this leader renews the root key

	serving *servingKeys
}

// recorder commits a record of this node's through whoever leads, and returns the entry's index once this node has applied it
// and found the record there (forward.go).
type recorder interface {
	record(ctx context.Context, cmd fsm.Command) (index uint64, err error)
}

// heldKeys is what an unsealed node holds, in memory only. Every request reads the keyring, so that is an atomic pointer. The
// root key is needed for dealing and renewing only.
type heldKeys struct {
	ring    atomic.Pointer[keyring.Keyring]
	dropped chan struct{} // capacity 1: this node had keys and has dropped them

	mu         sync.Mutex // guards changes of ring, and all below
	root       keyring.Root
	generation uint32
}

func (k *heldKeys) sealed() bool { return k.ring.Load() == nil }

// install makes the node unsealed. It takes ownership of root.
func (k *heldKeys) install(ring *keyring.Keyring, root keyring.Root, generation uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if old := k.ring.Swap(ring); old != nil {
		old.Close()
	}
	if k.root.Valid() {
		k.root.Wipe()
	}
	k.root, k.generation = root, generation
}

// seal drops the keys, and wipes what Go lets us wipe. Calls that are using the keyring end with keyring.ErrClosed, or as if
// they had ended before.
func (k *heldKeys) seal() (was bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	old := k.ring.Swap(nil)
	if old != nil {
		old.Close()
	}
	if k.root.Valid() {
		k.root.Wipe()
	}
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
func (k *heldKeys) withRoot(f func(root keyring.Root, generation uint32) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.root.Valid() {
		return ErrSealed
	}
	return f(k.root, k.generation)
}

// close drops everything that is secret.
func (c *KeyManager) close() {
	c.seal()
	c.operator.clear()
	c.calls.clear()
}

// Keyring returns the keys, or ErrSealed.
func (c *KeyManager) Keyring() (*keyring.Keyring, error) {
	if ring := c.ring.Load(); ring != nil {
		return ring, nil
	}
	if !c.Initialised() {
		return nil, ErrNotInitialised
	}
	return nil, ErrSealed
}

// storedKeys finds wrapped keys in a state.
func storedKeys(store *fsm.Store) keyring.Loader {
	return func(purpose string, generation uint32) (keyring.WrappedKey, error) {
		k, ok := store.Key(purpose, generation)
		if !ok {
			return keyring.WrappedKey{}, keyring.ErrNoKey
		}
		return wrappedKey(k), nil
	}
}

func wrappedKey(k fsm.WrappedKey) keyring.WrappedKey {
	return keyring.WrappedKey{Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext}
}

func storedKey(k keyring.WrappedKey, created int64) fsm.WrappedKey {
	return fsm.WrappedKey{Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext, Created: created}
}

// errWrongRoot says that a key is not the cluster's root key.
var errWrongRoot = errors.New("the key is not this cluster's root key")

// openRing opens the keyring of a state under a root key that somebody claims to be the cluster's. It checks that claim by the
// key's fingerprint, and by the MAC of the cluster record.
func openRing(root keyring.Root, cl fsm.Cluster, load keyring.Loader) (*keyring.Keyring, error) {
	id := root.ID()
	if !bytes.Equal(id[:], cl.RootID) {
		return nil, errWrongRoot
	}
	ring, err := keyring.Open(root, cl.RootGeneration, cl.ID, load)
	if err != nil {
		return nil, fmt.Errorf("open the keyring: %w", err)
	}
	if err := checkCluster(ring, cl); err != nil {
		ring.Close()
		return nil, err
	}
	return ring, nil
}

// makeMAC makes the MAC of a record, with the cluster's present key for MACs.
func makeMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed) ([]byte, error) {
	return ring.MAC(cl.MACGeneration, record.MACDomain(), record.MACBody())
}

func verifyMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed, mac []byte) error {
	return ring.VerifyMAC(cl.MACGeneration, record.MACDomain(), record.MACBody(), mac)
}

// checkCluster verifies the MAC of the cluster record. The record says who the operators are, and to which key of theirs the
// root key is sealed.
func checkCluster(ring *keyring.Keyring, cl fsm.Cluster) error {
	if err := verifyMAC(ring, cl, cl, cl.MAC); err != nil {
		return fmt.Errorf("the cluster record: %w", err)
	}
	return nil
}

// checkMember verifies a member's MAC. A sealed node cannot, and lets every member pass.
func (c *KeyManager) checkMember(m fsm.Member) error {
	ring := c.ring.Load()
	if ring == nil {
		return nil
	}
	cl, _ := c.store.Cluster()
	if err := verifyMAC(ring, cl, m, m.MAC); err != nil {
		return fmt.Errorf("member %s: %w", m.ID, err)
	}
	return nil
}

// mac makes the MAC of a record that is about to be proposed.
func (c *KeyManager) mac(record fsm.MACed) ([]byte, error) {
	ring, err := c.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := c.store.Cluster()
	return makeMAC(ring, cl, record)
}
