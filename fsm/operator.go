package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"
)

// OperatorSet is a set of key holders' shares. A proposed set takes effect once enough key holders
// have confirmed that they can decrypt their shares. Until then, the old set unseals the cluster.
type OperatorSet struct {
	Deal       []byte // public data of the key holders' shares: an encoded crypto/shares.Deal
	Key        []byte // HPKE public key derived from the seed that the key holders' shares reconstruct
	Recipients []string
	Threshold  int
	Files      [][]byte // per key holder: the share and a confirmation code, age-encrypted
	Proofs     [][]byte // per key holder: SHA-256 of the confirmation code
	Confirmed  []int64  // set by Apply; per key holder: time of confirmation in ms, or 0
	Proposed   int64    // set by Apply
	MAC        []byte
	Changed    uint64
}

func (o *OperatorSet) changed() uint64 { return o.Changed }

// RequiredConfirmations returns how many key holders must confirm before the set takes effect. It
// is threshold+1, so that one share can be lost, but no more than the number of key holders.
func (o OperatorSet) RequiredConfirmations() int { return min(len(o.Recipients), o.Threshold+1) }

// Confirmations returns how many key holders have confirmed their shares.
func (o OperatorSet) Confirmations() (n int) {
	for _, at := range o.Confirmed {
		if at != 0 {
			n++
		}
	}
	return n
}

// OperatorsPropose proposes a new set of shares, which the key holders must then confirm.
type OperatorsPropose struct {
	Set  OperatorSet
	Next int64 // when the next scheduled rotation is due; see KeyRotationBegin.Next
}

// OperatorsConfirm proves that a key holder can decrypt the new share, by presenting the code from
// the same encrypted file.
type OperatorsConfirm struct {
	Index int // number of the key holder, starting at 1
	Code  []byte
}

// OperatorsCommit activates the confirmed set of key holders' shares.
type OperatorsCommit struct {
	Deal         []byte
	OperatorRoot []byte
	MAC          []byte // MAC of the updated Cluster
}

// OperatorsAbort discards the proposed set of key holders' shares.
type OperatorsAbort struct{ Deal []byte }

// Database keys of the proposed and the active OperatorSet.
const (
	ObjOperatorsNext = "operators/next"
	objOperators     = "operators/current"
)

// MACDomain implements MACed.
func (OperatorSet) MACDomain() string { return "hizo/mac/operators/1" }

// MACBody implements MACed. It covers everything but the confirmations, which Apply records.
func (o OperatorSet) MACBody() []byte {
	t := tuple(nil).bytes(o.Deal).bytes(o.Key).number(uint64(o.Threshold)).texts(o.Recipients)
	for _, list := range [][][]byte{o.Files, o.Proofs} {
		t = t.number(uint64(len(list)))
		for _, b := range list {
			t = t.bytes(b)
		}
	}
	return t
}

// OperatorSets returns the proposed and the active set of key holders' shares. next is nil if none
// is proposed, and current is nil while the shares from genesis are in use.
func (s *Store) OperatorSets() (next, current *OperatorSet) {
	if o, ok := read[OperatorSet](s, ObjOperatorsNext); ok {
		next = &o
	}
	if o, ok := read[OperatorSet](s, objOperators); ok {
		current = &o
	}
	return next, current
}

const maxOperators = 32

func (b *OperatorsPropose) apply(t *tx) outcome {
	s := b.Set
	n := len(s.Recipients)
	if n == 0 || n > maxOperators || s.Threshold < 1 || s.Threshold > n || len(s.Files) != n || len(s.Proofs) != n ||
		len(s.Deal) == 0 || len(s.Key) == 0 || b.Next < 0 {
		return reject(CodeInvalid)
	}
	for i, r := range s.Recipients {
		if r == "" || slices.Index(s.Recipients, r) != i || len(s.Files[i]) == 0 || len(s.Proofs[i]) != sha256.Size {
			return reject(CodeInvalid)
		}
	}
	if t.lookup(ObjOperatorsNext) != nil {
		return reject(CodeConflict)
	}
	s.Confirmed, s.Proposed, s.Changed = make([]int64, n), t.time, t.index
	t.put(ObjOperatorsNext, &s)
	t.updateKeyRotation(KeyOperatorShares, func(k *KeyRotation) {
		k.Due = t.time
		if b.Next != 0 && k.Next != 0 {
			k.Next = b.Next
		}
	})
	return done()
}

func (b *OperatorsConfirm) apply(t *tx) outcome {
	code := sha256.Sum256(b.Code)
	// A key holder may also confirm late, after the set has become active.
	for _, name := range []string{ObjOperatorsNext, objOperators} {
		have := find[OperatorSet](t, name)
		if have == nil || b.Index < 1 || b.Index > len(have.Proofs) || !bytes.Equal(have.Proofs[b.Index-1], code[:]) {
			continue
		}
		next := *have
		next.Confirmed = slices.Clone(have.Confirmed)
		if next.Confirmed[b.Index-1] == 0 {
			next.Confirmed[b.Index-1] = t.time
		}
		next.Changed = t.index
		t.put(name, &next)
		return done()
	}
	return reject(CodeNotFound)
}

// apply activates the set and requests a root key rotation, because the old shares can still unlock
// the current root key.
func (b *OperatorsCommit) apply(t *tx) outcome {
	have := find[OperatorSet](t, ObjOperatorsNext)
	if have == nil || string(have.Deal) != string(b.Deal) {
		return reject(CodeNotFound)
	}
	if have.Confirmations() < have.RequiredConfirmations() || len(b.OperatorRoot) == 0 {
		return reject(CodeInvalid)
	}
	now := *have
	now.Changed = t.index
	t.del(ObjOperatorsNext)
	t.put(objOperators, &now)
	t.putCluster(func(c *Cluster) {
		c.OperatorDeal, c.OperatorKey, c.OperatorRoot, c.MAC = now.Deal, now.Key, b.OperatorRoot, b.MAC
		c.OperatorRecipients = now.Recipients
	})
	t.finishKeyRotation(KeyOperatorShares)
	if t.canRotateKey(KeyRoot) {
		t.updateKeyRotation(KeyRoot, func(k *KeyRotation) {
			if k.Due == 0 {
				k.Due = t.time
			}
		})
	}
	return done()
}

func (b *OperatorsAbort) apply(t *tx) outcome {
	have := find[OperatorSet](t, ObjOperatorsNext)
	if have == nil || string(have.Deal) != string(b.Deal) {
		return reject(CodeNotFound)
	}
	t.del(ObjOperatorsNext)
	t.updateKeyRotation(KeyOperatorShares, func(k *KeyRotation) { k.Due = 0 })
	return done()
}
