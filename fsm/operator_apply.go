package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"
)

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
	// a late operator confirms the set that is in force already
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

// apply also asks for a new root key, because the shares of the old operators open the present one
// forever.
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
