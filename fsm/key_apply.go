package fsm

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

// updateKeyCounts changes the counts of a key generation. Its index stays, because the key itself has not
// changed.
func (t *tx) updateKeyCounts(purpose string, generation uint32, change func(*WrappedKey)) {
	name := objKeyGen(purpose, generation)
	if have := find[WrappedKey](t, name); have != nil {
		next := *have
		change(&next)
		t.put(name, &next)
	}
}
