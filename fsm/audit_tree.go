package fsm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"
)

// edge is the right edge of the audit tree, which is all that appending needs. A tree of n leaves
// consists of one complete subtree for each bit of n that is set, the largest first (RFC 6962
// section 2.1). edge holds the roots of these subtrees.
type edge [64]tlog.Hash

// hashes adds leaf number n, which has the hash h. It appends to dst the hashes that this leaf
// completes: its own, and the roots of the subtrees that end with it. These are the stored hashes
// of x/mod/sumdb/tlog from StoredHashIndex(0, n) on.
func (e *edge) hashes(dst []byte, n uint64, h tlog.Hash) []byte {
	dst = append(dst, h[:]...)
	level := 0
	for ; n>>level&1 == 1; level++ {
		h = tlog.NodeHash(e[level], h)
		dst = append(dst, h[:]...)
	}
	e[level] = h
	return dst
}

func loadEdge(r pebble.Reader, size uint64) (edge, error) {
	var e edge
	l, err := newLogReader(r)
	if err != nil {
		return e, err
	}
	for level := range 63 {
		if size>>level&1 == 0 {
			continue
		}
		// The subtree of this bit is the last complete one of its level.
		n := int64(size>>level) - 1
		h, err := l.hash(level, n)
		if err != nil {
			return e, err
		}
		e[level] = h
	}
	return e, nil
}

// hash returns the root of subtree n of a level. Below packLevel it is computed, unless it is
// stored.
func (l *logReader) hash(level int, n int64) (h tlog.Hash, err error) {
	from, to := uint64(n)<<level, uint64(n+1)<<level
	err = l.get(prefixHash, to-1, func(data []byte) error {
		if len(data) < (level+1)*tlog.HashSize {
			return ErrMalformed
		}
		h = tlog.Hash(data[level*tlog.HashSize:])
		return nil
	})
	if level >= packLevel || !errors.Is(err, pebble.ErrNotFound) {
		return h, err
	}
	first := packStart(from)
	leaves, err := l.leafHashes(first)
	if err != nil {
		return h, err
	}
	if to-first > uint64(len(leaves)) {
		return h, fmt.Errorf("leaf %d: %w", to-1, ErrOutOfRange)
	}
	return subtreeRoot(leaves[from-first : to-first]), nil
}

// subtreeRoot is the root over leaf hashes whose number is a power of two.
func subtreeRoot(leaves []tlog.Hash) tlog.Hash {
	if half := len(leaves) / 2; half > 0 {
		return tlog.NodeHash(subtreeRoot(leaves[:half]), subtreeRoot(leaves[half:]))
	}
	return leaves[0]
}

// leafHashes returns the hashes of the leaves of a pack, as far as the log has come.
func (l *logReader) leafHashes(first uint64) (hashes []tlog.Hash, err error) {
	if hashes, ok := l.hashed[first]; ok {
		return hashes, nil
	}
	if first < l.Dropped {
		hashes, err = l.droppedHashes(first)
	} else {
		err = l.stored(first, first+packSize, func(_ uint64, leaf []byte) error {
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

// droppedHashes returns the leaf hashes of a dropped pack: those that were kept, or else those of
// the archive's leaves.
func (l *logReader) droppedHashes(first uint64) (hashes []tlog.Hash, err error) {
	err = l.get(prefixHashes, first, func(data []byte) error {
		if len(data) != packSize*tlog.HashSize {
			return ErrMalformed
		}
		for h := range slices.Chunk(data, tlog.HashSize) {
			hashes = append(hashes, tlog.Hash(h))
		}
		return nil
	})
	if !errors.Is(err, pebble.ErrNotFound) {
		return hashes, err
	}
	if l.archived == nil {
		return nil, fmt.Errorf("records %d to %d: %w", first, first+packSize-1, ErrPruned)
	}
	leaves, err := l.archived(first, first+packSize)
	if err != nil {
		return nil, err
	}
	for _, leaf := range leaves {
		hashes = append(hashes, tlog.RecordHash(leaf))
	}
	root, err := l.hash(packLevel, int64(first/packSize))
	if err == nil && (len(hashes) != packSize || subtreeRoot(hashes) != root) {
		err = fmt.Errorf("the archive's records %d to %d are not those of this audit log", first, first+packSize-1)
	}
	return hashes, err
}

// ReadHashes implements tlog.HashReader.
func (l *logReader) ReadHashes(indexes []int64) ([]tlog.Hash, error) {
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

// AuditHashes reads the hashes of the audit tree, for the proofs of package tlog. The store has all
// that are needed for the records and sizes from AuditFirst on, for the kept records, and for its
// checkpoints. For other hashes it asks archived for the 256 leaves [from, to), and checks them
// against the tree. If archived is nil, the error is ErrPruned.
func (s *Store) AuditHashes(archived func(from, to uint64) ([][]byte, error)) tlog.HashReader {
	return tlog.HashReaderFunc(func(indexes []int64) (hashes []tlog.Hash, err error) {
		err = readLog(s, func(l *logReader) error {
			l.archived = archived
			hashes, err = l.ReadHashes(indexes)
			return err
		})
		return hashes, err
	})
}

// TreeRoot returns the SHA-256 Merkle tree hash of the first size records (RFC 6962, section 2.1).
// It returns ErrOutOfRange if size exceeds AuditSize, ErrPruned if it needs pruned hashes, or an error
// if the store is closed or unreadable.
func (s *Store) TreeRoot(size uint64) ([32]byte, error) {
	return proof(s, size, func(r tlog.HashReader) ([32]byte, error) {
		h, err := tlog.TreeHash(int64(size), r)
		return h, err
	})
}

// ProveRecord returns the inclusion proof of record seq in the tree of size records (RFC 6962,
// section 2.1.1). It returns ErrOutOfRange unless seq < size, and the errors of TreeRoot.
func (s *Store) ProveRecord(seq, size uint64) (tlog.RecordProof, error) {
	if seq >= size {
		return nil, fmt.Errorf("leaf %d of %d: %w", seq, size, ErrOutOfRange)
	}
	return proof(s, size, func(r tlog.HashReader) (tlog.RecordProof, error) {
		return tlog.ProveRecord(int64(size), int64(seq), r)
	})
}

// ProveTree returns the consistency proof between the trees of old and of size records (RFC 6962,
// section 2.1.2). It returns ErrOutOfRange unless 0 < old ≤ size, and the errors of TreeRoot.
func (s *Store) ProveTree(old, size uint64) (tlog.TreeProof, error) {
	if old == 0 || old > size {
		return nil, fmt.Errorf("from %d to %d leaves: %w", old, size, ErrOutOfRange)
	}
	return proof(s, size, func(r tlog.HashReader) (tlog.TreeProof, error) {
		return tlog.ProveTree(int64(size), int64(old), r)
	})
}

func proof[T any](s *Store, size uint64, make func(tlog.HashReader) (T, error)) (T, error) {
	var none T
	if have := s.AuditSize(); size > have {
		return none, fmt.Errorf("%d leaves of %d: %w", size, have, ErrOutOfRange)
	}
	return make(s.AuditHashes(nil))
}
