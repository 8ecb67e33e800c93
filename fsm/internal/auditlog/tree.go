package auditlog

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/format"
)

// edge is the right edge of the audit tree, which is the only part needed to append a leaf. A tree
// of n leaves consists of one complete subtree for each set bit of n, the largest first (RFC 6962
// section 2.1). An edge holds the root hashes of these subtrees, indexed by level.
type edge [64]tlog.Hash

// appendLeaf adds leaf number n, whose hash is h, to the tree. It appends h to dst, followed by the
// root hash of each subtree that the new leaf completes. The order is the same as in
// x/mod/sumdb/tlog, starting at StoredHashIndex(0, n).
func (e *edge) appendLeaf(dst []byte, n uint64, h tlog.Hash) []byte {
	dst = append(dst, h[:]...)
	level := 0
	for ; n>>level&1 == 1; level++ {
		h = tlog.NodeHash(e[level], h)
		dst = append(dst, h[:]...)
	}
	e[level] = h
	return dst
}

func loadEdge(l *Reader, size uint64) (edge, error) {
	var e edge
	for level := range 63 {
		if size>>level&1 == 0 {
			continue
		}
		// Each set bit of `size` stands for one complete subtree at that bit's level. Load the root
		// hash of that subtree.
		n := int64(size>>level) - 1
		h, err := l.hash(level, n)
		if err != nil {
			return e, err
		}
		e[level] = h
	}
	return e, nil
}

// hash returns the root hash of the nth subtree at the given level. Most hashes below blockLevel
// are not stored, and are computed from the leaves.
func (l *Reader) hash(level int, n int64) (h tlog.Hash, err error) {
	from, to := uint64(n)<<level, uint64(n+1)<<level
	err = l.get(prefixHash, to-1, func(data []byte) error {
		if len(data) < (level+1)*tlog.HashSize {
			return format.ErrMalformed
		}
		h = tlog.Hash(data[level*tlog.HashSize:])
		return nil
	})
	if level >= blockLevel || !errors.Is(err, pebble.ErrNotFound) {
		return h, err
	}
	first := BlockStart(from)
	leaves, err := l.leafHashes(first)
	if err != nil {
		return h, err
	}
	if to-first > uint64(len(leaves)) {
		return h, fmt.Errorf("leaf %d: %w", to-1, ErrOutOfRange)
	}
	return subtreeRoot(leaves[from-first : to-first]), nil
}

// subtreeRoot returns the Merkle root of leaves, whose length must be a power of two.
func subtreeRoot(leaves []tlog.Hash) tlog.Hash {
	if half := len(leaves) / 2; half > 0 {
		return tlog.NodeHash(subtreeRoot(leaves[:half]), subtreeRoot(leaves[half:]))
	}
	return leaves[0]
}

// leafHashes returns the leaf hashes of the block that starts at the given record number. The last
// block of the log may be incomplete, and then has fewer than BlockSize hashes.
func (l *Reader) leafHashes(first uint64) (hashes []tlog.Hash, err error) {
	if hashes, ok := l.hashed[first]; ok {
		return hashes, nil
	}
	if first < l.Dropped {
		hashes, err = l.droppedHashes(first)
	} else {
		err = l.eachStoredLeaf(first, first+BlockSize, func(_ uint64, leaf []byte) error {
			hashes = append(hashes, tlog.RecordHash(leaf))
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	if l.hashed == nil {
		l.hashed = map[uint64][]tlog.Hash{}
	}
	l.hashed[first] = hashes
	return hashes, nil
}

// droppedHashes returns the leaf hashes of a deleted block. If the hashes are no longer stored, it
// computes them from the records in the archive.
func (l *Reader) droppedHashes(first uint64) (hashes []tlog.Hash, err error) {
	err = l.get(prefixHashes, first, func(data []byte) error {
		if len(data) != BlockSize*tlog.HashSize {
			return format.ErrMalformed
		}
		for h := range slices.Chunk(data, tlog.HashSize) {
			hashes = append(hashes, tlog.Hash(h))
		}
		return nil
	})
	if !errors.Is(err, pebble.ErrNotFound) {
		return hashes, err
	}
	if l.Archived == nil {
		return nil, fmt.Errorf("records %d to %d: %w", first, first+BlockSize-1, ErrPruned)
	}
	leaves, err := l.Archived(first, first+BlockSize)
	if err != nil {
		return nil, err
	}
	for _, leaf := range leaves {
		hashes = append(hashes, tlog.RecordHash(leaf))
	}
	root, err := l.hash(blockLevel, int64(first/BlockSize))
	if err == nil && (len(hashes) != BlockSize || subtreeRoot(hashes) != root) {
		err = fmt.Errorf("the archive's records %d to %d are not those of this audit log", first, first+BlockSize-1)
	}
	return hashes, err
}

// ReadHashes implements tlog.HashReader. It returns ErrOutOfRange for a hash beyond the end of the
// log. It returns ErrPruned if a hash needs pruned records and l.Archived is nil.
func (l *Reader) ReadHashes(indexes []int64) ([]tlog.Hash, error) {
	hashes := make([]tlog.Hash, len(indexes))
	for i, index := range indexes {
		level, n := tlog.SplitStoredHashIndex(index)
		h, err := l.hash(level, n)
		if err != nil {
			return nil, err
		}
		hashes[i] = h
	}
	return hashes, nil
}
