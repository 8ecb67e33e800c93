package fsm

import "slices"

func (b *DealPropose) apply(t *tx) outcome {
	cluster := t.cluster()
	if cluster.PendingDeal != 0 {
		return reject(CodeConflict)
	}
	d := b.Deal
	n := len(d.Members)
	if n == 0 || n > 255 || d.Threshold < 1 || d.Threshold > n || len(d.Root) == 0 {
		return reject(CodeInvalid)
	}
	// A deal splits the root key in force, or the next one, which RootKeyRotate puts in force together
	// with the deal.
	if d.RootGeneration != cluster.RootGeneration && d.RootGeneration != cluster.RootGeneration+1 {
		return superseded(ObjCluster)
	}
	seen := make(map[string]bool, n)
	for _, id := range d.Members {
		m := find[Member](t, ObjMember(id))
		if m == nil || !m.Approved || m.Quarantined || m.NonVoter {
			return reject(CodeDenied)
		}
		if seen[id] {
			return reject(CodeInvalid)
		}
		seen[id] = true
	}
	d.Number, d.Changed, d.Provers = t.index, t.index, nil
	t.put(objDeal(d.Number), &d)
	t.putCluster(func(c *Cluster) { c.PendingDeal = t.index })
	return done()
}

func (b *DealCommit) apply(t *tx) outcome {
	return t.commitDeal(b.Number, b.Provers, t.cluster().RootGeneration)
}

// commitDeal puts the open deal in force. It must split the root key of generation root.
func (t *tx) commitDeal(number uint64, proved []string, root uint32) outcome {
	have := find[Deal](t, objDeal(number))
	if have == nil || t.cluster().PendingDeal != number {
		return reject(CodeNotFound)
	}
	if have.RootGeneration != root {
		return superseded(ObjCluster)
	}
	provers := slices.Compact(slices.Sorted(slices.Values(proved)))
	for _, id := range provers {
		if !slices.Contains(have.Members, id) {
			return reject(CodeDenied)
		}
	}
	n := len(have.Members)
	if len(provers) < max(n/2+1, min(n, have.Threshold+1)) {
		return reject(CodeInvalid)
	}
	d := *have
	d.Provers, d.Changed = provers, t.index
	t.put(objDeal(number), &d)
	t.putCluster(func(c *Cluster) { c.Deal, c.PendingDeal = number, 0 })
	t.finishKeyRotation(KeyNodeShares)
	return done()
}

func (b *DealAbort) apply(t *tx) outcome {
	if t.cluster().PendingDeal != b.Number || b.Number == 0 {
		return reject(CodeNotFound)
	}
	t.del(objDeal(b.Number))
	t.putCluster(func(c *Cluster) { c.PendingDeal = 0 })
	return done()
}

func (b *DealRetire) apply(t *tx) outcome {
	if t.cluster().Deal != b.Number || b.Number == 0 {
		return reject(CodeNotFound)
	}
	for _, d := range all[Deal](t, prefixDeal) {
		if d.Number < b.Number {
			t.del(objDeal(d.Number))
		}
	}
	t.putCluster(func(c *Cluster) { c.RetiredBelow = b.Number })
	return done()
}

func (b *ShareRelease) apply(t *tx) outcome {
	if t.cluster().Sealed {
		return reject(CodeSealed)
	}
	to := find[Member](t, ObjMember(b.Node))
	if to == nil || !to.Approved || to.Quarantined {
		return reject(CodeDenied)
	}
	deal := find[Deal](t, objDeal(b.Deal))
	if deal == nil || b.Deal != t.cluster().Deal {
		return reject(CodeNotFound)
	}
	if t.lookup(ObjMember(b.Holder)) == nil || !slices.Contains(deal.Members, b.Holder) {
		return reject(CodeDenied)
	}
	return done()
}
