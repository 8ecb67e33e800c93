package auditlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/format"
)

// Checker verifies the stored log. Pass every key of the database to AddKey, and then call Check.
type Checker struct {
	keys     map[string]uint64 // number of keys, by prefix
	hashes   map[uint64][]byte // stored tree hashes, by leaf number
	problems []error
}

// NewChecker returns a checker that has seen no keys.
func NewChecker() *Checker {
	return &Checker{keys: map[string]uint64{}, hashes: map[uint64][]byte{}}
}

// AddKey reports whether a database key belongs to the audit log. If so, it notes the key for
// Check.
func (c *Checker) AddKey(key, value []byte) bool {
	switch prefix := string(key[:max(len(key)-8, 0)]); prefix {
	case prefixHash:
		c.hashes[binary.BigEndian.Uint64(key[len(prefix):])] = bytes.Clone(value)
	case prefixLeaf, prefixHashes, prefixIndex, prefixKept, prefixBlock, prefixPrivate:
		c.keys[prefix]++
	default:
		return false
	}
	return true
}

// Check verifies that the log has `size` records, and that the log's search index and hashes are
// correct. The `roots` argument maps tree sizes to the expected Merkle root hashes. Check returns
// all violations as one joined error.
func (c *Checker) Check(l *Reader, size uint64, roots map[uint64]tlog.Hash) error {
	if l.Dropped > min(l.First, l.InBlocks) || max(l.First, l.InBlocks) > size {
		return fmt.Errorf("the marks are %+v", l.Marks)
	}
	if c.keys[prefixLeaf] != size-l.InBlocks {
		return fmt.Errorf("%d are in blocks, and there are %d leaves", l.InBlocks, c.keys[prefixLeaf])
	}
	for _, prefix := range blockPrefixes {
		if c.keys[prefix]*BlockSize != l.InBlocks-l.Dropped {
			return fmt.Errorf("there are %d keys %s for the marks %+v", c.keys[prefix], prefix, l.Marks)
		}
	}
	if err := l.checkBlocks(); err != nil {
		return err
	}
	err := c.checkHashes(l, size, roots)
	return errors.Join(append(c.problems, err)...)
}

func (c *Checker) reportf(format string, args ...any) {
	c.problems = append(c.problems, fmt.Errorf(format, args...))
}

// checkBlocks verifies each block's Bloom filter. Records that are exempt from pruning also have a
// copy outside their block, and checkBlocks verifies those copies too.
func (l *Reader) checkBlocks() error {
	return l.each(prefixIndex, l.Dropped, l.InBlocks, false, func(first uint64, filter []byte) error {
		p, err := l.readBlock(first)
		if err == nil {
			err = l.readPrivate(p)
		}
		if err != nil {
			return err
		}
		if !bytes.Equal(filter, p.filter()) {
			return fmt.Errorf("the index of the block at %d is wrong", first)
		}
		for row := range BlockSize {
			if !l.isKept(p.appendLeaf(nil, row)) {
				continue
			}
			err := l.get(prefixKept, first+uint64(row), func(leaf []byte) error {
				if !bytes.Equal(leaf, p.appendLeaf(nil, row)) {
					return format.ErrMalformed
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

// checkHashes recomputes every stored hash, using golang.org/x/mod/sumdb/tlog as an independent
// implementation. The root hashes of deleted blocks can't be recomputed, so they are trusted.
func (c *Checker) checkHashes(l *Reader, size uint64, roots map[uint64]tlog.Hash) error {
	computed := map[int64]tlog.Hash{}
	reader := tlog.HashReaderFunc(func(indexes []int64) (out []tlog.Hash, err error) {
		for _, index := range indexes {
			h, ok := computed[index]
			if !ok { // the hash belongs to a pruned block, so use the stored value
				if h, err = l.hash(tlog.SplitStoredHashIndex(index)); err != nil {
					return nil, err
				}
			}
			out = append(out, h)
		}
		return out, nil
	})
	for end := uint64(BlockSize); end <= l.Dropped; end += BlockSize {
		for level := blockLevel; level <= bits.TrailingZeros64(end); level++ {
			n := int64(end>>level) - 1
			h, err := l.hash(level, n)
			if err != nil {
				return err
			}
			left, right := computed[tlog.StoredHashIndex(level-1, 2*n)], computed[tlog.StoredHashIndex(level-1, 2*n+1)]
			if level > blockLevel && h != tlog.NodeHash(left, right) {
				return fmt.Errorf("leaf %d: its stored hashes are wrong", end-1)
			}
			computed[tlog.StoredHashIndex(level, n)] = h
		}
	}
	root, err := tlog.TreeHash(int64(size), l)
	if err != nil {
		return err
	}
	err = l.eachStoredLeaf(0, math.MaxUint64, func(seq uint64, leaf []byte) error {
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
		if (seq+1)%BlockSize == 0 && !bytes.Equal(joined, c.hashes[seq]) {
			c.reportf("leaf %d: its stored hashes are wrong", seq)
		}
		return err
	})
	if err != nil {
		return err
	}
	for seq := range c.hashes {
		if seq >= size || (seq+1)%BlockSize != 0 {
			c.reportf("leaf %d should have no stored hashes", seq)
		}
	}
	for size, want := range roots {
		if root, err := tlog.TreeHash(int64(size), reader); err != nil || root != want {
			c.reportf("checkpoint of size %d has another root than the tree", size)
		}
	}
	if want, err := tlog.TreeHash(int64(size), reader); err != nil || want != root {
		c.reportf("the tree's root is wrong: %v", err)
	}
	return nil
}
