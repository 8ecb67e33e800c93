package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"

	"golang.org/x/mod/sumdb/tlog"
)

// auditKey counts a key of the audit log, and says whether it is one.
func (v *verifier) auditKey(key, value []byte) bool {
	switch prefix := string(key[:max(len(key)-8, 0)]); prefix {
	case prefixHash:
		v.hashes[binary.BigEndian.Uint64(key[len(prefix):])] = bytes.Clone(value)
	case prefixLeaf, prefixHashes, prefixIndex, prefixKept, prefixPack, prefixPrivate:
		v.auditKeys[prefix]++
	default:
		return false
	}
	return true
}

// tree checks the audit log.
func (v *verifier) tree() {
	size := v.s.AuditSize()
	err := readLog(v.s, func(l *logReader) error {
		if l.Dropped > min(l.First, l.Packed) || max(l.First, l.Packed) > size {
			return fmt.Errorf("the marks are %+v", l.auditMarks)
		}
		if v.auditKeys[prefixLeaf] != size-l.Packed {
			return fmt.Errorf("%d are packed, and there are %d leaves", l.Packed, v.auditKeys[prefixLeaf])
		}
		for _, prefix := range []string{prefixIndex, prefixPack, prefixPrivate} {
			if v.auditKeys[prefix]*packSize != l.Packed-l.Dropped {
				return fmt.Errorf("there are %d keys %s for the marks %+v", v.auditKeys[prefix], prefix, l.auditMarks)
			}
		}
		if err := l.checkPacks(); err != nil {
			return err
		}
		return checkHashes(v, l, size)
	})
	if err != nil {
		v.problem("the audit log has %d records: %w", size, err)
	}
}

// checkPacks compares the index and the copies of kept records with the packs.
func (l *logReader) checkPacks() error {
	return l.each(prefixIndex, l.Dropped, l.Packed, false, func(first uint64, filter []byte) error {
		p, err := l.pack(first)
		if err == nil {
			err = l.readPrivate(p)
		}
		if err != nil {
			return err
		}
		if !bytes.Equal(filter, p.filter()) {
			return fmt.Errorf("the index of the pack at %d is wrong", first)
		}
		for row := range packSize {
			if !isKept(p.appendLeaf(nil, row)) {
				continue
			}
			err := l.get(prefixKept, first+uint64(row), func(leaf []byte) error {
				if !bytes.Equal(leaf, p.appendLeaf(nil, row)) {
					return ErrMalformed
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// checkHashes computes every stored hash again, with the code of x/mod instead of ours. Of a
// dropped pack it takes the root as given.
func checkHashes(v *verifier, l *logReader, size uint64) error {
	computed := map[int64]tlog.Hash{}
	reader := tlog.HashReaderFunc(func(indexes []int64) (out []tlog.Hash, err error) {
		for _, index := range indexes {
			h, ok := computed[index]
			if !ok { // inside a dropped pack
				if h, err = l.hash(tlog.SplitStoredHashIndex(index)); err != nil {
					return nil, err
				}
			}
			out = append(out, h)
		}
		return out, nil
	})
	for end := uint64(packSize); end <= l.Dropped; end += packSize {
		for level := packLevel; level <= bits.TrailingZeros64(end); level++ {
			n := int64(end>>level) - 1
			h, err := l.hash(level, n)
			if err != nil {
				return err
			}
			left, right := computed[tlog.StoredHashIndex(level-1, 2*n)], computed[tlog.StoredHashIndex(level-1, 2*n+1)]
			if level > packLevel && h != tlog.NodeHash(left, right) {
				return fmt.Errorf("leaf %d: its stored hashes are wrong", end-1)
			}
			computed[tlog.StoredHashIndex(level, n)] = h
		}
	}
	root, err := tlog.TreeHash(int64(size), l)
	if err != nil {
		return err
	}
	err = l.stored(0, math.MaxUint64, func(seq uint64, leaf []byte) error {
		if r, err := ParseLeaf(leaf); err != nil || r.Seq != seq || !bytes.Equal(r.LeafBytes(), leaf) {
			return fmt.Errorf("leaf %d has the number %d, or is not in its canonical form (%v)", seq, r.Seq, err)
		}
		if seq < l.Dropped {
			path, err := tlog.ProveRecord(int64(size), int64(seq), l)
			if err != nil {
				return err
			}
			return tlog.CheckRecord(path, int64(size), root, int64(seq), tlog.RecordHash(leaf))
		}
		hashes, err := tlog.StoredHashes(int64(seq), leaf, reader)
		var joined []byte
		for i, h := range hashes {
			computed[tlog.StoredHashIndex(0, int64(seq))+int64(i)], joined = h, append(joined, h[:]...)
		}
		if (seq+1)%packSize == 0 && !bytes.Equal(joined, v.hashes[seq]) {
			v.problem("leaf %d: its stored hashes are wrong", seq)
		}
		return err
	})
	if err != nil {
		return err
	}
	for seq := range v.hashes {
		if seq >= size || (seq+1)%packSize != 0 {
			v.problem("leaf %d should have no stored hashes", seq)
		}
	}
	for _, o := range v.objects {
		if c, ok := o.(*Checkpoint); ok {
			if root, err := tlog.TreeHash(int64(c.Size), reader); err != nil || root != tlog.Hash(c.Root) {
				v.problem("checkpoint of size %d has another root than the tree", c.Size)
			}
		}
	}
	if want, err := tlog.TreeHash(int64(size), reader); err != nil || want != root {
		v.problem("the tree's root is wrong: %v", err)
	}
	return nil
}
