package fsm

func (b *Genesis) apply(t *tx) outcome {
	if t.cluster() != nil {
		return reject(CodeInitialised)
	}
	if b.Cluster.ID == [16]byte{} || len(b.Cluster.Restored) > 0 || !isSegment(b.Member.ID) || len(b.Member.Key) == 0 || b.Member.NonVoter {
		return reject(CodeInvalid)
	}
	if b.Cluster.RequireHardware && b.Member.SealKind == SealSoftware {
		return reject(CodeDenied)
	}
	// refusing would not do: nodes that know the level accept the command, and states would differ
	if b.Level > t.s.highestLevel {
		t.s.fatal(&LevelError{Cluster: b.Level, Build: t.s.highestLevel})
	}
	for _, key := range b.Keys {
		if !isPath(key.Purpose) || key.Generation == 0 || t.lookup(ObjKey(key.Purpose)) != nil {
			return reject(CodeInvalid)
		}
		t.putKey(key)
	}
	if len(b.Enrolment.Hash) > 0 {
		if code := t.putEnrolment(b.Enrolment); code != CodeOK {
			return reject(code)
		}
	}
	c := b.Cluster
	c.Created, c.Changed = t.time, t.index
	c.Sealed, c.Deal, c.PendingDeal, c.RetiredBelow = false, 0, 0, 0
	t.put(ObjCluster, &c)
	if b.Level != 0 {
		t.put(ObjLevel, &level{Level: b.Level, Changed: t.index})
	}
	t.putVoters(b.Member.ID)
	m := b.Member
	m.Joined, m.Changed = t.index, t.index
	t.put(ObjMember(m.ID), &m)
	t.putSigners()
	return signersChanged(&c, &m)
}

// cluster is nil before Genesis.
func (t *tx) cluster() *Cluster { return find[Cluster](t, ObjCluster) }

// putCluster stores a changed copy of the cluster.
func (t *tx) putCluster(change func(*Cluster)) {
	c := *t.cluster()
	change(&c)
	c.Changed = t.index
	t.put(ObjCluster, &c)
}

func (b *SealFlag) apply(t *tx) outcome {
	t.putCluster(func(c *Cluster) { c.Sealed = b.Sealed })
	return done()
}

func (b *Unsealed) apply(t *tx) outcome {
	m := find[Member](t, ObjMember(b.Node))
	if m == nil {
		return reject(CodeNotFound)
	}
	if !m.Approved || m.Quarantined {
		return reject(CodeDenied)
	}
	switch c := t.cluster(); b.Method {
	case "quorum", "handover":
		if c.Sealed {
			return reject(CodeSealed)
		}
	case "operators":
		if c.Sealed && c.Changed != b.Changed {
			return reject(CodeSealed)
		}
		if c.Sealed {
			t.putCluster(func(c *Cluster) { c.Sealed = false })
		}
	default:
		return reject(CodeInvalid)
	}
	return done()
}
