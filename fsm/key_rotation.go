package fsm

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
)

// Names of the keys that the cluster rotates on a schedule or on demand. Users enter these names in
// commands, and the names appear in audit records. The key of a single vault is named "vault/NAME".
const (
	KeyRoot            = "root"
	KeyNodeShares      = "node-shares"
	KeyKeyHolderShares = "key-holder-shares"
	KeyCertificates    = "certificates" // the TLS certificates that nodes present to clients
	KeyVaults          = "vaults"       // the keys of all vaults
)

// KeyRotation holds the schedule and the state of a key rotation. It is not protected by a MAC,
// because it grants no access. An attacker who edits it on disk can only make the rotation happen
// too often or too late.
type KeyRotation struct {
	Name    string
	Every   int64 // interval in ms; if Every and Cron are both unset, keys are rotated only on demand
	Cron    string
	Zone    string
	Window  string
	Next    int64 // time of the next scheduled rotation, in Unix ms; 0 if none is scheduled
	Due     int64 // start time of the rotation in progress, in Unix ms; 0 if there is none
	Last    int64 // when the last rotation finished, in ms
	Changed uint64
}

func (o *KeyRotation) changed() uint64 { return o.Changed }

// KeySchedule sets the schedule of a key rotation, or removes the schedule if Every and Cron are
// both unset. The node that proposes the command computes Next, the time of the next rotation.
type KeySchedule struct {
	Name   string
	Every  int64
	Cron   string
	Zone   string
	Window string
	Next   int64
}

// KeyRotationBegin requests a key rotation. If the Done field is set, the command marks the
// rotation as finished instead. Some rotations are finished by other commands, such as
// RootKeyRotate.
type KeyRotationBegin struct {
	Name string
	Next int64 // time of the next scheduled rotation; 0 keeps the stored time
	Skip bool  // updates Next without starting a rotation; used when the keys cannot be rotated now
	Done bool
}

// RootKeyRotate activates a new root key. The Keys field must hold every stored generation of every
// key, re-encrypted under the new root key. Otherwise the command fails with CodeSuperseded. As an
// exception, Keys may omit old and unused generations of vault keys, which are then deleted. Any
// new generations in Keys become current.
//
// The command also activates the nodes' pending set of Shamir shares for the new root key. The Deal
// field is the number that identifies this set. If Deal is 0, no node holds a share afterward.
type RootKeyRotate struct {
	Deal           uint64
	Provers        []string
	RootGeneration uint32 // must be the next root key generation
	RootID         []byte
	KeyHolderRoot  []byte
	Keys           []WrappedKey
	MAC            []byte // MAC of the updated Cluster
}

// KeyRewrap re-encrypts the data keys of secret versions under the newest generation of their
// vault's key. The ciphertexts of the secret values do not change.
type KeyRewrap struct {
	Vault      string
	Generation uint32
	Items      []RewrappedKey
}

// RewrappedKey is the re-encrypted data key of one secret version. The `From` field is the
// generation of the vault key that previously encrypted the data key.
type RewrappedKey struct {
	Path       string
	Version    uint32
	From       uint32
	WrappedKey []byte
}

// KeyRetire deletes a generation of a vault's key once no data key is encrypted under it.
type KeyRetire struct {
	Purpose    string
	Generation uint32
}

// ObjKeyRotation returns the database key of a KeyRotation, "keyrotation/NAME".
func ObjKeyRotation(name string) string { return "keyrotation/" + name }

// KeyRotation returns the schedule and the state of a key rotation.
func (s *Store) KeyRotation(name string) (KeyRotation, bool) {
	return read[KeyRotation](s, ObjKeyRotation(name))
}

// KeyRotations returns the rotation state of every key that has a schedule or was rotated, sorted
// by name.
func (s *Store) KeyRotations() []KeyRotation { return list[KeyRotation](s, ObjKeyRotation("")) }

// StaleData is a secret version whose data key is wrapped by an outdated generation of its vault's
// key.
type StaleData struct {
	Path    string
	Version uint32
	Data    EncryptedValue // the Ciphertext field is left empty
}

// StaleData lists up to `limit` secret versions whose data keys are encrypted under a generation of
// the vault's key lower than `below`. For the first page, pass "" as the cursor. For each further
// page, pass the previous `last` result, which is "" after the last page.
func (s *Store) StaleData(vault string, below uint32, cursor string, limit int) (list []StaleData, last string) {
	prefix := prefixData + vault + "/"
	from := prefix
	if cursor != "" {
		from = cursor + "\x00"
	}
	for name, o := range s.scan(prefix, from) {
		data := *o.(*EncryptedValue)
		if data.Generation >= below {
			continue
		}
		data.Ciphertext = nil
		end := len(name) - 4 // the database key ends with the path, a NUL byte and a 4-byte version
		list = append(list, StaleData{
			Path: name[len(prefix) : end-1], Version: binary.BigEndian.Uint32([]byte(name[end:])), Data: data,
		})
		if len(list) == limit {
			return list, name
		}
	}
	return list, ""
}

func (b *KeySchedule) apply(t *tx) outcome {
	scheduled := b.Every > 0 || b.Cron != ""
	if !t.isRotatableKey(b.Name) || b.Every < 0 || scheduled != (b.Next > 0) ||
		len(b.Cron) > MaxName || len(b.Zone) > MaxName || len(b.Window) > MaxName {
		return reject(CodeInvalid)
	}
	t.updateKeyRotation(b.Name, func(k *KeyRotation) {
		k.Every, k.Cron, k.Zone, k.Window, k.Next = b.Every, b.Cron, b.Zone, b.Window, b.Next
	})
	return done()
}

// isRotatableKey reports whether name identifies existing keys that can be rotated.
func (t *tx) isRotatableKey(name string) bool {
	switch name {
	case KeyRoot, KeyNodeShares, KeyKeyHolderShares, KeyCertificates, KeyVaults:
		return true
	}
	vault, ok := vaultOf(name)
	return ok && isSegment(vault) && find[Vault](t, ObjVault(vault)) != nil
}

// updateKeyRotation applies the callback to a copy of the named KeyRotation, and stores the result.
func (t *tx) updateKeyRotation(name string, change func(*KeyRotation)) {
	next := KeyRotation{Name: name}
	if have := find[KeyRotation](t, ObjKeyRotation(name)); have != nil {
		next = *have
	}
	change(&next)
	next.Changed = t.index
	t.put(ObjKeyRotation(name), &next)
}

func (b *KeyRotationBegin) apply(t *tx) outcome {
	if !t.isRotatableKey(b.Name) || b.Next < 0 || b.Skip && b.Done || b.Done && b.Next != 0 {
		return reject(CodeInvalid)
	}
	begins := !b.Skip && !b.Done
	if begins && !t.canRotateKey(b.Name) {
		return reject(CodeConflict)
	}
	t.updateKeyRotation(b.Name, func(k *KeyRotation) {
		if b.Next != 0 && k.Next != 0 {
			k.Next = b.Next
		}
		if begins && k.Due == 0 {
			k.Due = t.time
		}
		if b.Done && k.Due != 0 {
			k.Due, k.Last = 0, t.time
		}
	})
	return done()
}

// canRotateKey reports whether the named keys can be rotated now. Other nodes can obtain a new root
// key only through Shamir shares. Rotating the root key therefore requires that the nodes hold
// shares (Cluster.Deal != 0), or that the cluster has only one node.
func (t *tx) canRotateKey(name string) bool {
	switch name {
	case KeyNodeShares:
		return t.cluster().Deal != 0
	case KeyRoot:
		return t.cluster().Deal != 0 || len(all[Member](t, ObjMember(""))) == 1
	case KeyKeyHolderShares:
		return false // this rotation is started by the KeyHoldersPropose command instead
	}
	return true
}

// requestKeyRotation starts a key rotation, unless one is in progress.
func (t *tx) requestKeyRotation(name string) {
	t.updateKeyRotation(name, func(k *KeyRotation) { k.Due = cmp.Or(k.Due, t.time) })
}

// finishKeyRotation marks a key rotation as finished, if one is in progress.
func (t *tx) finishKeyRotation(name string) {
	if have := find[KeyRotation](t, ObjKeyRotation(name)); have != nil && have.Due != 0 {
		t.updateKeyRotation(name, func(k *KeyRotation) { k.Due, k.Last = 0, t.time })
	}
}

func (b *RootKeyRotate) apply(t *tx) outcome {
	cluster := t.cluster()
	if b.RootGeneration != cluster.RootGeneration+1 {
		return superseded(ObjCluster)
	}
	if len(b.RootID) == 0 || len(b.KeyHolderRoot) == 0 || len(b.Keys) == 0 {
		return reject(CodeInvalid)
	}
	if b.Deal != 0 {
		if out := t.commitDeal(b.Deal, b.Provers, b.RootGeneration); out.Code != CodeOK {
			return out
		}
	} else {
		for name := range t.scan(prefixDeal) {
			t.del(name) // this set of Shamir shares belongs to an old root key
		}
		t.putCluster(func(c *Cluster) { c.Deal, c.PendingDeal = 0, 0 })
	}
	missing := map[string]bool{}
	for name := range t.scan(prefixKeyGen) {
		missing[name] = true
	}
	for _, key := range b.Keys {
		if !isPath(key.Purpose) || key.RootGeneration != b.RootGeneration || len(key.Ciphertext) == 0 {
			return reject(CodeInvalid)
		}
		name := objKeyGen(key.Purpose, key.Generation)
		if !missing[name] {
			if out := t.addKeyGeneration(&KeyAdd{Key: key}); out.Code != CodeOK {
				return out
			}
			continue
		}
		delete(missing, name)
		next := *find[WrappedKey](t, name)
		next.RootGeneration, next.Ciphertext, next.Changed = key.RootGeneration, key.Ciphertext, t.index
		t.put(name, &next)
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if t.isUnusedKey(name) {
			t.del(name)
			continue
		}
		purpose, _, _ := strings.Cut(strings.TrimPrefix(name, prefixKeyGen), "\x00")
		return superseded(ObjKey(purpose))
	}
	t.putCluster(func(c *Cluster) {
		c.RootGeneration, c.RootID, c.KeyHolderRoot, c.MAC = b.RootGeneration, b.RootID, b.KeyHolderRoot, b.MAC
	})
	t.finishKeyRotation(KeyRoot)
	return done()
}

// isUnusedKey reports whether the key generation stored under the database key `name` is unused. An
// unused generation belongs to a vault's key, is not the current generation, and encrypts no data
// key. RootKeyRotate may omit unused generations.
func (t *tx) isUnusedKey(name string) bool {
	key := find[WrappedKey](t, name)
	_, isVault := vaultOf(key.Purpose)
	head := find[keyHead](t, ObjKey(key.Purpose))
	return isVault && key.Live == 0 && head != nil && head.Current != key.Generation
}

// apply stores the rewrapped data keys. It skips secret versions that were destroyed or rewrapped
// after the command was prepared.
func (b *KeyRewrap) apply(t *tx) outcome {
	if !isSegment(b.Vault) || len(b.Items) == 0 || len(b.Items) > MaxRewraps {
		return reject(CodeInvalid)
	}
	vault := find[Vault](t, ObjVault(b.Vault))
	purpose := vaultPurpose(b.Vault)
	to := find[WrappedKey](t, objKeyGen(purpose, b.Generation))
	if vault == nil || to == nil || vault.Generation != b.Generation {
		return superseded(ObjKey(purpose))
	}
	if to.Wraps+uint64(len(b.Items)) > MaxWraps {
		return reject(CodeKeyExhausted)
	}
	moved := make(map[uint32]uint64) // number of rewrapped data keys, by old generation
	seen := make(map[string]bool, len(b.Items))
	for i := range b.Items {
		item := &b.Items[i]
		if !isPath(item.Path) || len(item.WrappedKey) == 0 || item.From >= b.Generation {
			return reject(CodeInvalid)
		}
		name := objData(b.Vault, item.Path, item.Version)
		data := find[EncryptedValue](t, name)
		if data == nil || data.Generation != item.From || seen[name] {
			continue
		}
		seen[name] = true
		next := *data
		next.Generation, next.WrappedKey = b.Generation, item.WrappedKey
		t.put(name, &next)
		moved[item.From]++
	}
	count := uint64(0)
	for _, from := range slices.Sorted(maps.Keys(moved)) {
		count += moved[from]
		t.updateKeyCounts(purpose, from, func(k *WrappedKey) { k.Live -= min(k.Live, moved[from]) })
	}
	t.updateKeyCounts(purpose, b.Generation, func(k *WrappedKey) { k.Wraps, k.Live = k.Wraps+count, k.Live+count })
	return done()
}

func (b *KeyRetire) apply(t *tx) outcome {
	name := objKeyGen(b.Purpose, b.Generation)
	key := find[WrappedKey](t, name)
	head := find[keyHead](t, ObjKey(b.Purpose))
	if _, isVault := vaultOf(b.Purpose); !isVault || b.Generation == math.MaxUint32 {
		return reject(CodeInvalid)
	}
	if key == nil || head == nil {
		return reject(CodeNotFound)
	}
	if key.Live != 0 || b.Generation >= head.Current {
		return reject(CodeConflict)
	}
	t.del(name)
	return done()
}
