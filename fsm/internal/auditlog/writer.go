package auditlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Writer holds the in-memory state needed to append audit records: the right edge of the Merkle
// tree, and the newest records. It is not safe for concurrent use, and allows one Tx at a time.
type Writer struct {
	size    uint64
	edge    edge
	builder blockBuilder
}

// Reset positions w at the end of a stored log with the given number of records. It returns any
// error from reading l.
//
// Reset and several other functions in this file could be methods. They are plain functions because
// method signatures with Pebble's types would slow down builds. See db.Pebble.
func Reset(w *Writer, l *Reader, size uint64) error {
	edge, err := loadEdge(l, size)
	if err == nil {
		w.size, w.edge, w.builder.since = size, edge, size
	}
	return err
}

// Tx adds the audit log changes of one Raft entry to a Pebble batch. After an error, the batch must
// be discarded.
type Tx struct {
	w      *Writer
	batch  any // a *pebble.Batch
	size   uint64
	edge   edge
	hashes []byte // Merkle hashes of the appended records and of the subtrees that they completed
}

// Begin starts a transaction that writes to batch.
func Begin(w *Writer, batch *pebble.Batch) Tx {
	return Tx{w: w, batch: batch, size: w.size, edge: w.edge}
}

func batchOf(t *Tx) *pebble.Batch { return t.batch.(*pebble.Batch) }

// Size returns the number of records in the log, including those appended by t.
func (t *Tx) Size() uint64 { return t.size }

// Append adds a record, whose Seq must equal t.Size(). It returns any error from writing to the
// batch.
func (t *Tx) Append(r *Record) error {
	leaf := t.w.builder.encodeLeaf(r)
	t.hashes = t.edge.appendLeaf(t.hashes, t.size, tlog.RecordHash(leaf))
	t.size++
	return t.set(prefixLeaf, r.Seq, leaf)
}

// WriteHashes stores the Merkle hashes for each block that t has filled: the hash of the block's
// last leaf, and the root of each subtree that ends with that leaf. Call it once, after the last
// Append. It returns any error from writing to the batch.
func (t *Tx) WriteHashes() error {
	for n, rest := t.w.size, t.hashes; n < t.size; n++ {
		size := (1 + bits.TrailingZeros64(n+1)) * tlog.HashSize
		if (n+1)%BlockSize == 0 {
			if err := t.set(prefixHash, n, rest[:size]); err != nil {
				return err
			}
		}
		rest = rest[size:]
	}
	return nil
}

// Commit updates the Writer to include the appended records. Call it after the batch has been
// applied to the database.
func (t *Tx) Commit() { t.w.size, t.w.edge = t.size, t.edge }

// set writes a value under the key db.NumberedKey(prefix, n). It builds the key directly in the
// batch, to avoid an allocation.
func (t *Tx) set(prefix string, n uint64, value []byte) error {
	op := batchOf(t).SetDeferred(len(prefix)+8, len(value))
	copy(op.Key, prefix)
	binary.BigEndian.PutUint64(op.Key[len(prefix):], n)
	copy(op.Value, value)
	return op.Finish()
}

// deleteRange deletes the numbered keys [from, to).
func (t *Tx) deleteRange(prefix string, from, to uint64) error {
	return batchOf(t).DeleteRange(db.NumberedKey(prefix, from), db.NumberedKey(prefix, to), nil)
}

// BuildBlock packs BlockSize individually stored records, starting at the given record number, into
// one block. The `committed` reader must show the log as it was before the transaction began, and
// must contain all those records. BuildBlock returns an error if a record is missing or malformed,
// or if Pebble fails.
func BuildBlock(t *Tx, committed *Reader, first uint64) error {
	k := &t.w.builder
	leaves := k.recentLeaves(first, t.size)
	if leaves == nil {
		var err error
		if leaves, err = committed.blockLeaves(first); err != nil {
			return err
		}
	}
	p, err := k.build(first, leaves)
	if err != nil {
		return err
	}
	if err := t.set(prefixIndex, first, p.filter()); err != nil {
		return err
	}
	k.buffer = p.appendPublic(k.buffer[:0])
	kept, err := committed.kept.matchingRows(nil, k.buffer)
	if err != nil {
		return err
	}
	for _, row := range kept {
		if err := t.set(prefixKept, first+uint64(row), leaves[row]); err != nil {
			return err
		}
	}
	if err := t.set(prefixBlock, first, k.buffer); err != nil {
		return err
	}
	k.buffer = appendTexts(k.buffer[:0], p.private)
	return errors.Join(
		t.set(prefixPrivate, first, k.buffer),
		t.deleteRange(prefixLeaf, first, first+BlockSize),
		// With every block, also write a tombstone for the key of record 0. This makes the key
		// range of each new sstable overlap the older ones, which forces Pebble to merge them.
		// Without the overlap, sstables would accumulate in level 0 and slow down every read.
		batchOf(t).Delete(db.NumberedKey(prefixLeaf, 0), nil),
	)
}

// blockLeaves reads the BlockSize individually stored leaves that start at the given record number.
func (l *Reader) blockLeaves(first uint64) (leaves [][]byte, err error) {
	err = l.each(prefixLeaf, first, first+BlockSize, false, func(_ uint64, leaf []byte) error {
		leaves = append(leaves, slices.Clone(leaf))
		return nil
	})
	if err == nil && len(leaves) != BlockSize {
		err = fmt.Errorf("%d of the audit records %d to %d are missing", BlockSize-len(leaves), first,
			first+BlockSize-1)
	}
	return leaves, err
}

// blockPrefixes are the prefixes of the keys that make up a block.
var blockPrefixes = []string{prefixIndex, prefixBlock, prefixPrivate}

// DropBlocks deletes the blocks of the records [from, to). Both bounds must be multiples of
// BlockSize. It returns any error from the reader or the batch.
//
// The leaf hashes of a block are kept if any of its records still needs Merkle proofs. This applies
// to the records listed in `provable`, and to records that are exempt from pruning.
func DropBlocks(t *Tx, committed *Reader, from, to uint64, provable []uint64) error {
	var needed []uint64
	for _, seq := range provable {
		needed = append(needed, BlockStart(seq))
	}
	err := committed.each(prefixKept, from, to, false, func(seq uint64, _ []byte) error {
		needed = append(needed, BlockStart(seq))
		return nil
	})
	if err != nil {
		return err
	}
	slices.Sort(needed)
	for _, first := range slices.Compact(needed) {
		hashes, err := committed.leafHashes(first)
		if err != nil {
			return err
		}
		var joined []byte
		for _, h := range hashes {
			joined = append(joined, h[:]...)
		}
		if err := t.set(prefixHashes, first, joined); err != nil {
			return err
		}
	}
	for _, prefix := range blockPrefixes {
		if err := t.deleteRange(prefix, from, to); err != nil {
			return err
		}
	}
	return nil
}

// BlockRanges returns the key ranges of all blocks below a record number.
func BlockRanges(below uint64) (ranges []db.KeyRange) {
	for _, prefix := range blockPrefixes {
		ranges = append(ranges, db.KeyRange{From: db.NumberedKey(prefix, 0), To: db.NumberedKey(prefix, below)})
	}
	return ranges
}
