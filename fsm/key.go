package fsm

import "strings"

// The keyring holds all cluster keys that are encrypted under the root key. Each key is named by
// its purpose, such as "mac" or "vault/ml". Each rotation adds a new generation of the key. New
// data is encrypted under the newest generation, and older generations are retained while data
// needs them.

// WrappedKey is one generation of a key, encrypted under the root key.
type WrappedKey struct {
	Purpose        string
	Generation     uint32
	RootGeneration uint32 // generation of the root key that encrypts this key
	Ciphertext     []byte
	Created        int64
	Wraps          uint64 // number of per-secret data keys that this key has ever encrypted; at most MaxWraps
	Live           uint64 // number of stored data keys that are currently encrypted under this key
	Retired        bool   // always false, because retiring a generation deletes it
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

// Names (purposes) of the MAC key and the audit key. The Cluster object also records the newest
// generation of these two keys.
const (
	PurposeMAC   = "mac"
	PurposeAudit = "audit"
)

// KeyAdd adds the next generation of a key. If the key belongs to a vault, new secret values in
// that vault use the new generation.
type KeyAdd struct{ Key WrappedKey }

// ObjKey returns the database key "key/PURPOSE". The object stored there changes whenever the
// encryption key with that purpose is rotated.
func ObjKey(purpose string) string { return "key/" + purpose }

const prefixKeyGen = "keygen/"

func objKeyGen(purpose string, generation uint32) string {
	return prefixKeyGen + purpose + "\x00" + string(be32(generation))
}

// Key returns one generation of a key.
func (s *Store) Key(purpose string, generation uint32) (WrappedKey, bool) {
	return read[WrappedKey](s, objKeyGen(purpose, generation))
}

// KeyGeneration returns the newest generation of a key, or 0 if there is no such key.
func (s *Store) KeyGeneration(purpose string) uint32 {
	head, _ := read[keyHead](s, ObjKey(purpose))
	return head.Current
}

// Keys returns all generations of all keys, sorted by purpose and generation.
func (s *Store) Keys() []WrappedKey { return list[WrappedKey](s, prefixKeyGen) }

func (b *KeyAdd) apply(t *tx) outcome {
	if t.count(prefixKeyGen) >= MaxKeys {
		return reject(CodeLimit)
	}
	if t.hasStaleRoot(&b.Key) {
		return superseded(ObjCluster)
	}
	return t.addKeyGeneration(b)
}

// hasStaleRoot reports whether a new key is wrapped by a root key other than the current one. That
// happens if the root key was rotated after the command was built. If such a key were stored, no
// node could unwrap it.
func (t *tx) hasStaleRoot(key *WrappedKey) bool {
	return key.RootGeneration != t.cluster().RootGeneration
}

func (t *tx) addKeyGeneration(b *KeyAdd) outcome {
	if !isPath(b.Key.Purpose) || b.Key.Generation == 0 || len(b.Key.Ciphertext) == 0 {
		return reject(CodeInvalid)
	}
	current := valueOf[keyHead](t, ObjKey(b.Key.Purpose)).Current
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

// updateKeyCounts updates the usage counters of a key generation. It does not update
// WrappedKey.Changed, because the key material stays the same.
func (t *tx) updateKeyCounts(purpose string, generation uint32, change func(*WrappedKey)) {
	name := objKeyGen(purpose, generation)
	if have := find[WrappedKey](t, name); have != nil {
		next := *have
		change(&next)
		t.put(name, &next)
	}
}

// checkKeys verifies that each secret's data key is encrypted under an existing key generation, and
// is counted in that generation's WrappedKey.Live. It also verifies that the newest generation of
// each key exists.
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
			if head == nil || o.Generation > head.Current || o.Wraps > MaxWraps ||
				o.RootGeneration != find[Cluster](v, ObjCluster).RootGeneration {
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
