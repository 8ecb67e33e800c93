package fsm

import "slices"

// Nodes unseal each other with Shamir shares of the root key. A deal is one set of such shares.
// Replacing the shares is called a reshare. The leader proposes a new deal and sends each node its
// share. Once enough nodes have proven that they hold their shares, the leader commits the deal.
// The shares of older deals are then destroyed.

// Deal is one set of Shamir shares of the root key, distributed among the nodes.
type Deal struct {
	Number         uint64 // Raft index of the DealPropose command; set by Apply
	Body           []byte // encoded crypto/shares.Deal: the public data with which nodes verify their shares
	Members        []string
	Threshold      int
	Root           []byte // root key, encrypted under the key that the shares reconstruct
	RootGeneration uint32
	Provers        []string // nodes that proved that they hold their shares; set by DealCommit
	Changed        uint64
}

func (o *Deal) changed() uint64 { return o.Changed }

// DealPropose starts a reshare by proposing a new deal (a set of Shamir shares). Only one deal can
// be pending at a time.
type DealPropose struct{ Deal Deal }

// DealCommit activates the pending deal (set of Shamir shares). Provers lists the members that have
// proven that they hold their shares. The provers must be a majority of the deal's members. Their
// number must also exceed Deal.Threshold, so that enough shares remain if one node is lost.
type DealCommit struct {
	Number  uint64
	Provers []string
}

// DealAbort discards the pending deal (set of Shamir shares).
type DealAbort struct{ Number uint64 }

// DealRetire is the command that allows nodes to destroy their older Shamir shares. It records that
// every node in Deal.Provers has learned that the deal (set of shares) with this number is active.
type DealRetire struct{ Number uint64 }

// ShareRelease records that one node (Holder) is about to send its Shamir share to another node
// (Node), which needs it to unseal. The share is sent only after this command is committed.
type ShareRelease struct {
	Deal   uint64
	Holder string
	Node   string
	Nonce  []byte // random value by which the sending node recognizes its own command in the Raft log
}

const prefixDeal = "deal/"

func objDeal(number uint64) string { return prefixDeal + string(be64(number)) }

// Deal returns the deal (set of Shamir shares) with the given number. It finds pending and active
// deals, and replaced deals that DealRetire has not retired yet.
func (s *Store) Deal(number uint64) (Deal, bool) { return read[Deal](s, objDeal(number)) }

// Deals lists the deals (sets of Shamir shares) that are not retired, oldest first.
func (s *Store) Deals() []Deal { return list[Deal](s, prefixDeal) }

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
	// The shares must be for the current generation of the root key or for the next generation.
	// Shares for the next generation become active together with the new root key, in the
	// RootKeyRotate command.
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

// commitDeal activates the pending set of shares, which must be for the given root key generation.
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

// checkDeals checks that Cluster.Deal and Cluster.PendingDeal refer to stored Deal objects, and
// that no newer Deal is stored.
func (v *verifier) checkDeals() {
	cluster := find[Cluster](v, ObjCluster)
	if cluster == nil {
		if len(v.objects) != 0 {
			v.reportf("there is state before Genesis")
		}
		return
	}
	for _, number := range []uint64{cluster.Deal, cluster.PendingDeal} {
		if number != 0 && find[Deal](v, objDeal(number)) == nil {
			v.reportf("share set %d is missing", number)
		}
	}
	for _, o := range v.objects {
		if d, ok := o.(*Deal); ok && d.Number > cluster.Deal && d.Number != cluster.PendingDeal && cluster.Deal != 0 {
			v.reportf("share set %d is neither in force nor proposed", d.Number)
		}
	}
}
