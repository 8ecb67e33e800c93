package fsm

// The keyring is all keys of the cluster below the root key. A key has a purpose, such as "mac" or
// "vault/ml", and generations: each renewal adds one. New data is encrypted under the newest
// generation, and older ones stay as long as data needs them.

// WrappedKey is one generation of a key, encrypted under the root key.
type WrappedKey struct {
	Purpose        string
	Generation     uint32
	RootGeneration uint32 // of the root key that it is encrypted under
	Ciphertext     []byte
	Created        int64
	Wraps          uint64 // how many data keys it has wrapped so far; at most MaxWraps
	Live           uint64 // how many data keys are wrapped by it now
	Retired        bool   // always false; a retired generation is deleted
	Changed        uint64
}

func (o *WrappedKey) changed() uint64 { return o.Changed }

// keyHead says which generation of a key is the newest.
type keyHead struct {
	Purpose string
	Current uint32
	Changed uint64
}

func (o *keyHead) changed() uint64 { return o.Changed }

// Purposes of the two keys whose newest generation is also in Cluster.
const (
	PurposeMAC   = "mac"
	PurposeAudit = "audit"
)

// KeyAdd adds the next generation of a key. For a vault's key, new values are encrypted under it
// from then on.
type KeyAdd struct{ Key WrappedKey }

// ObjKey returns the key "key/PURPOSE" of the object that changes when a key gets another
// generation.
func ObjKey(purpose string) string { return "key/" + purpose }

const prefixKeyGen = "keygen/"

func objKeyGen(purpose string, generation uint32) string {
	return prefixKeyGen + purpose + "\x00" + string(be32(generation))
}

// Key returns one generation of a key.
func (s *Store) Key(purpose string, generation uint32) (WrappedKey, bool) {
	return read[WrappedKey](s, objKeyGen(purpose, generation))
}

// KeyGeneration returns the newest generation of a key, 0 if there is no such key.
func (s *Store) KeyGeneration(purpose string) uint32 {
	head, _ := read[keyHead](s, ObjKey(purpose))
	return head.Current
}

// Keys lists all generations of all keys, by purpose and generation.
func (s *Store) Keys() []WrappedKey { return list[WrappedKey](s, prefixKeyGen) }
