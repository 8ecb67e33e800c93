package fsm

import "strings"

// The keyring holds all cluster keys below the root key. A key has a purpose, such as "mac" or
// "vault/ml", and generations: each rotation adds one. New data is encrypted under the newest
// generation, and older ones are retained while data needs them.

// WrappedKey is one generation of a key, encrypted under the root key.
type WrappedKey struct {
	Purpose        string
	Generation     uint32
	RootGeneration uint32 // generation of the root key that encrypts this key
	Ciphertext     []byte
	Created        int64
	Wraps          uint64 // total number of data keys ever wrapped; at most MaxWraps
	Live           uint64 // number of data keys currently wrapped by this key
	Retired        bool   // always false; a retired generation is deleted
	Changed        uint64
}

func (o *WrappedKey) changed() uint64 { return o.Changed }

// keyHead records the newest generation of a key.
type keyHead struct {
	Purpose string
	Current uint32
	Changed uint64
}

func (o *keyHead) changed() uint64 { return o.Changed }

// Purposes of the two keys whose newest generation is also recorded in Cluster.
const (
	PurposeMAC   = "mac"
	PurposeAudit = "audit"
)

// KeyAdd adds the next generation of a key. For a vault's key, new values are encrypted under it
// from then on.
type KeyAdd struct{ Key WrappedKey }

// ObjKey returns the database key "key/PURPOSE" of the object that changes when an encryption key
// is rotated.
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

func (b *KeyAdd) apply(t *tx) outcome {
	if len(all[WrappedKey](t, prefixKeyGen)) >= MaxKeys {
		return reject(CodeLimit)
	}
	return t.addKeyGeneration(b)
}

func (t *tx) addKeyGeneration(b *KeyAdd) outcome {
	if !isPath(b.Key.Purpose) || b.Key.Generation == 0 || len(b.Key.Ciphertext) == 0 {
		return reject(CodeInvalid)
	}
	current := uint32(0)
	if head := find[keyHead](t, ObjKey(b.Key.Purpose)); head != nil {
		current = head.Current
	}
	if b.Key.Generation <= current {
		return reject(CodeExists)
	}
	if b.Key.Generation != current+1 {
		return superseded(ObjKey(b.Key.Purpose))
	}
	if name, isVault := vaultOf(b.Key.Purpose); isVault {
		have := find[Vault](t, ObjVault(name))
		if have == nil {
			return reject(CodeNotFound)
		}
		vault := *have
		vault.Generation, vault.Changed = b.Key.Generation, t.index
		t.put(ObjVault(name), &vault)
	}
	switch b.Key.Purpose {
	case PurposeMAC:
		t.putCluster(func(c *Cluster) { c.MACGeneration = b.Key.Generation })
	case PurposeAudit:
		t.putCluster(func(c *Cluster) { c.AuditGeneration = b.Key.Generation })
	}
	t.putKey(b.Key)
	return done()
}

func (t *tx) putKey(key WrappedKey) {
	key.Created, key.Wraps, key.Live, key.Retired, key.Changed = t.time, 0, 0, false, t.index
	t.put(objKeyGen(key.Purpose, key.Generation), &key)
	t.put(ObjKey(key.Purpose), &keyHead{Purpose: key.Purpose, Current: key.Generation, Changed: t.index})
}

// updateKeyCounts updates the usage counters of a key generation. It leaves Changed as it is,
// because the key itself has not changed.
func (t *tx) updateKeyCounts(purpose string, generation uint32, change func(*WrappedKey)) {
	name := objKeyGen(purpose, generation)
	if have := find[WrappedKey](t, name); have != nil {
		next := *have
		change(&next)
		t.put(name, &next)
	}
}

// checkKeys checks that all data keys are counted and can be unwrapped, and that the newest
// generation of each key exists.
func (v *verifier) checkKeys() {
	live := make(map[string]uint64)
	for name, o := range v.objects {
		if data, ok := o.(*EncryptedValue); ok {
			vault, _, _ := strings.Cut(strings.TrimPrefix(name, prefixData), "/")
			live[objKeyGen(vaultPurpose(vault), data.Generation)]++
		}
	}
	for name, o := range v.objects {
		if key, ok := o.(*WrappedKey); ok && key.Live != live[name] {
			v.reportf("key %q generation %d wraps %d data keys, not %d", key.Purpose, key.Generation,
				live[name], key.Live)
		} else if ok {
			delete(live, name)
		}
	}
	for name := range live {
		v.reportf("data keys are under %q, which is missing", name)
	}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *keyHead:
			if find[WrappedKey](v, objKeyGen(o.Purpose, o.Current)) == nil || name != ObjKey(o.Purpose) {
				v.reportf("key %q: generation %d is missing", name, o.Current)
			}
		case *WrappedKey:
			head := find[keyHead](v, ObjKey(o.Purpose))
			if head == nil || o.Generation > head.Current || o.Wraps > MaxWraps {
				v.reportf("key %q generation %d is out of place", o.Purpose, o.Generation)
			}
		case *Vault:
			head := find[keyHead](v, ObjKey(vaultPurpose(o.Name)))
			if head == nil || head.Current != o.Generation {
				v.reportf("vault %q names generation %d of its key, which is not the newest", o.Name, o.Generation)
			}
		}
	}
}
