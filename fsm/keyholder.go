package fsm

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

// KeyHolderSet is a set of Shamir shares that together can unseal the cluster. Each share belongs
// to one person, a key holder. A proposed set takes effect once enough key holders have confirmed
// that they can decrypt their shares. Until then, the old set stays valid.
type KeyHolderSet struct {
	Deal       []byte // public information about the key holders' Shamir shares, as an encoded shares.Deal
	Key        []byte // HPKE public key; the key holders' combined shares yield the seed of this key pair
	Recipients []string
	Threshold  int
	Files      [][]byte // one age-encrypted file per key holder, containing the share and a confirmation code
	Proofs     [][]byte // SHA-256 of each key holder's confirmation code
	Confirmed  []int64  // time of each key holder's confirmation in Unix ms, or 0; set by Apply
	Proposed   int64    // set by Apply
	MAC        []byte
	Changed    uint64
}

func (o *KeyHolderSet) changed() uint64 { return o.Changed }

// RequiredConfirmations returns how many key holders must confirm before the set takes effect. The
// result is Threshold+1, capped at the number of key holders. The extra confirmation keeps the set
// usable if one share is lost.
func (o KeyHolderSet) RequiredConfirmations() int { return min(len(o.Recipients), o.Threshold+1) }

// Confirmations returns how many key holders have confirmed their shares.
func (o KeyHolderSet) Confirmations() (n int) {
	for _, at := range o.Confirmed {
		if at != 0 {
			n++
		}
	}
	return n
}

// Describe returns the set for an audit record. It identifies each recipient by the first 8 bytes of
// the SHA-256 of its text.
func (o KeyHolderSet) Describe() string {
	fingerprints := make([]string, len(o.Recipients))
	for i, r := range o.Recipients {
		fingerprints[i] = fmt.Sprintf("%.8x", sha256.Sum256([]byte(r)))
	}
	return fmt.Sprintf("key-holders=%d threshold=%d recipients=%s", len(o.Recipients), o.Threshold,
		strings.Join(fingerprints, ","))
}

// KeyHoldersPropose proposes a new set of shares, which the key holders must then confirm.
type KeyHoldersPropose struct {
	Set  KeyHolderSet
	Next int64 // when the next scheduled rotation is due; see KeyRotationBegin.Next
}

// KeyHoldersConfirm proves that a key holder can decrypt the new share. The proof is a confirmation
// code, which was encrypted in the same file as the share.
type KeyHoldersConfirm struct {
	Index int // number of the key holder, starting at 1
	Code  []byte
}

// KeyHoldersCommit activates the confirmed set of key holders' shares.
type KeyHoldersCommit struct {
	Deal          []byte
	KeyHolderRoot []byte
	MAC           []byte // MAC of the updated Cluster
}

// KeyHoldersAbort discards the proposed set of key holders' shares.
type KeyHoldersAbort struct{ Deal []byte }

// Database keys of the proposed and the active KeyHolderSet.
const (
	ObjKeyHoldersNext = "operators/next"
	objKeyHolders     = "operators/current"
)

// MACDomain implements MACed.
func (KeyHolderSet) MACDomain() string { return "hizo/mac/operators/1" }

// MACBody implements MACed. It omits the confirmations, because Apply adds them after the MAC is
// computed.
func (o KeyHolderSet) MACBody() []byte {
	t := tuple(nil).bytes(o.Deal).bytes(o.Key).number(uint64(o.Threshold)).texts(o.Recipients)
	for _, list := range [][][]byte{o.Files, o.Proofs} {
		t = t.number(uint64(len(list)))
		for _, b := range list {
			t = t.bytes(b)
		}
	}
	return t
}

// KeyHolderSets returns the proposed and the active set of key holders' shares. The `next` result
// is nil if no set is proposed. The `current` result is nil while the cluster still uses the shares
// created at initialization.
func (s *Store) KeyHolderSets() (next, current *KeyHolderSet) {
	if o, ok := read[KeyHolderSet](s, ObjKeyHoldersNext); ok {
		next = &o
	}
	if o, ok := read[KeyHolderSet](s, objKeyHolders); ok {
		current = &o
	}
	return next, current
}

const maxKeyHolders = 32

func (b *KeyHoldersPropose) apply(t *tx) outcome {
	s := b.Set
	n := len(s.Recipients)
	if n == 0 || n > maxKeyHolders || s.Threshold < 1 || s.Threshold > n || len(s.Files) != n || len(s.Proofs) != n ||
		len(s.Deal) == 0 || len(s.Key) == 0 || b.Next < 0 {
		return reject(CodeInvalid)
	}
	for i, r := range s.Recipients {
		if r == "" || slices.Index(s.Recipients, r) != i || len(s.Files[i]) == 0 || len(s.Proofs[i]) != sha256.Size {
			return reject(CodeInvalid)
		}
	}
	if t.lookup(ObjKeyHoldersNext) != nil {
		return reject(CodeConflict)
	}
	s.Confirmed, s.Proposed, s.Changed = make([]int64, n), t.time, t.index
	t.put(ObjKeyHoldersNext, &s)
	t.updateKeyRotation(KeyKeyHolderShares, func(k *KeyRotation) {
		k.Due = t.time
		if b.Next != 0 && k.Next != 0 {
			k.Next = b.Next
		}
	})
	return done()
}

func (b *KeyHoldersConfirm) apply(t *tx) outcome {
	code := sha256.Sum256(b.Code)
	// A key holder may also confirm late, after the set has become active.
	for _, name := range []string{ObjKeyHoldersNext, objKeyHolders} {
		have := find[KeyHolderSet](t, name)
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

// apply activates the new set of key shares. It also requests a root key rotation, because the old
// shares can still unlock the current root key.
func (b *KeyHoldersCommit) apply(t *tx) outcome {
	have := find[KeyHolderSet](t, ObjKeyHoldersNext)
	if have == nil || string(have.Deal) != string(b.Deal) {
		return reject(CodeNotFound)
	}
	if have.Confirmations() < have.RequiredConfirmations() || len(b.KeyHolderRoot) == 0 {
		return reject(CodeInvalid)
	}
	now := *have
	now.Changed = t.index
	t.del(ObjKeyHoldersNext)
	t.put(objKeyHolders, &now)
	t.addAuthors(objKeyHolders, authorsOf(t, ObjKeyHoldersNext)...)
	t.putCluster(func(c *Cluster) {
		c.KeyHolderDeal, c.KeyHolderKey, c.KeyHolderRoot, c.MAC = now.Deal, now.Key, b.KeyHolderRoot, b.MAC
		c.KeyHolderRecipients = now.Recipients
	})
	t.finishKeyRotation(KeyKeyHolderShares)
	if t.canRotateKey(KeyRoot) {
		t.requestKeyRotation(KeyRoot)
	}
	return done()
}

func (b *KeyHoldersAbort) apply(t *tx) outcome {
	have := find[KeyHolderSet](t, ObjKeyHoldersNext)
	if have == nil || string(have.Deal) != string(b.Deal) {
		return reject(CodeNotFound)
	}
	t.del(ObjKeyHoldersNext)
	t.updateKeyRotation(KeyKeyHolderShares, func(k *KeyRotation) { k.Due = 0 })
	return done()
}
