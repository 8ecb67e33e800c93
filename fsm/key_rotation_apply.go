package fsm

import (
	"maps"
	"math"
	"slices"
	"strings"
)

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

// isRotatableKey says whether there are such keys.
func (t *tx) isRotatableKey(name string) bool {
	switch name {
	case KeyRoot, KeyNodeShares, KeyOperatorShares, KeyCertificates, KeyVaults:
		return true
	}
	vault, ok := vaultOf(name)
	return ok && isSegment(vault) && find[Vault](t, ObjVault(vault)) != nil
}

// updateKeyRotation stores a changed copy of a renewal.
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

// canRotateKey says whether the state allows to renew these keys now. Other nodes get a new root key
// only through their shares. So without a deal the root key can be renewed only while there is a
// single node.
func (t *tx) canRotateKey(name string) bool {
	switch name {
	case KeyNodeShares:
		return t.cluster().Deal != 0
	case KeyRoot:
		return t.cluster().Deal != 0 || len(all[Member](t, ObjMember(""))) == 1
	case KeyOperatorShares:
		return false // OperatorsPropose begins it
	}
	return true
}

// finishKeyRotation records the end of a renewal, if one is under way.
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
	if len(b.RootID) == 0 || len(b.OperatorRoot) == 0 || len(b.Keys) == 0 {
		return reject(CodeInvalid)
	}
	if b.Deal != 0 {
		if out := t.commitDeal(b.Deal, b.Provers, b.RootGeneration); out.Code != CodeOK {
			return out
		}
	} else {
		for name := range t.scan(prefixDeal) {
			t.del(name) // its shares open an old root key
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
		c.RootGeneration, c.RootID, c.OperatorRoot, c.MAC = b.RootGeneration, b.RootID, b.OperatorRoot, b.MAC
	})
	t.finishKeyRotation(KeyRoot)
	return done()
}

// isUnusedKey says whether a generation of a vault's key is old and wraps nothing, so that RootKeyRotate may
// leave it out.
func (t *tx) isUnusedKey(name string) bool {
	key := find[WrappedKey](t, name)
	_, isVault := vaultOf(key.Purpose)
	head := find[keyHead](t, ObjKey(key.Purpose))
	return isVault && key.Live == 0 && head != nil && head.Current != key.Generation
}

// apply skips versions that were destroyed or rewrapped since the proposer looked.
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
	moved := make(map[uint32]uint64) // how many, by their old generation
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
