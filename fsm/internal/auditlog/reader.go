package auditlog

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"sort"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/internal/format"
)

// Key prefixes of the audit log. Each is followed by a big-endian record number. A block uses the
// number of its first record.
const (
	// The value under prefixHash holds the Merkle hash of a block's last leaf, followed by the root
	// hashes of the subtrees that end with that leaf.
	prefixHash    = "hash/"
	prefixLeaf    = "leaf/"        // an encoded record (leaf) that is not in a block yet
	prefixHashes  = "leafhashes/"  // the leaf hashes of a deleted block, kept if proofs still need them
	prefixIndex   = "leafindex/"   // the Bloom filter of a block
	prefixKept    = "leafkept/"    // a copy of a record that must be kept after its block is pruned
	prefixBlock   = "leafpack/"    // the unencrypted part of a block
	prefixPrivate = "leafprivate/" // the encrypted parts of a block's records
)

// AppendOnlyPrefixes returns, in sorted order, the audit log's key prefixes under which each new
// key sorts after all existing keys.
func AppendOnlyPrefixes() []string {
	return []string{prefixHash, prefixLeaf, prefixIndex, prefixBlock, prefixPrivate}
}

// BlockStart returns the sequence number of the first record in the block that contains record seq.
func BlockStart(seq uint64) uint64 { return seq &^ (BlockSize - 1) }

// Marks holds the boundaries, as record sequence numbers, between the three regions of the log:
// pruned records, records packed into blocks, and individually stored records.
type Marks struct {
	First    uint64 // records below this number are pruned
	InBlocks uint64 // records below this number were moved into blocks
	Dropped  uint64 // blocks below this number are deleted; never exceeds First or InBlocks
	Thinned  uint64 // redundant audit checkpoints up to this log size have been deleted
}

var (
	// ErrOutOfRange means that a record number or tree size is outside the audit log.
	ErrOutOfRange = errors.New("beyond the audit log")
	// ErrPruned means that a read needs audit records that were pruned, and now exist only in the
	// archive.
	ErrPruned = errors.New("pruned from the audit log")
)

// Reader reads the audit log from an immutable view of the database, such as a Pebble snapshot. It
// is not safe for concurrent use. Its methods can return Pebble's errors, and return
// format.ErrMalformed for damaged data. Exceptions are documented on the methods.
type Reader struct {
	Marks
	// Archived fetches the BlockSize encoded records [from, to) of a pruned block from the archive.
	// The Reader verifies them against the Merkle tree. Archived may be nil.
	Archived func(from, to uint64) ([][]byte, error)

	db     pebble.Reader
	kept   *Query
	hashed map[uint64][]tlog.Hash // cached leaf hashes, keyed by the first sequence number of their block
}

// NewReader returns a reader of the audit log in source, given the log's stored Marks. The `kept`
// argument selects the records that are never pruned. It must be the same query for the lifetime of
// the log.
func NewReader(source pebble.Reader, marks Marks, kept *Query) *Reader {
	return &Reader{Marks: marks, db: source, kept: kept}
}

func (l *Reader) isKept(leaf []byte) bool {
	r, err := ParseLeaf(leaf)
	return err == nil && l.kept.matches(r)
}

// get reads the key db.NumberedKey(prefix, n) and passes its value to the callback. The value is
// valid only during the call. If the key is absent, get returns pebble.ErrNotFound.
func (l *Reader) get(prefix string, n uint64, use func([]byte) error) error {
	data, closer, err := l.db.Get(db.NumberedKey(prefix, n))
	if err == nil {
		defer closer.Close()
		err = use(data)
	}
	if err != nil {
		return fmt.Errorf("audit log: %s%d: %w", prefix, n, err)
	}
	return nil
}

// visitor is a callback that receives the record number from a database key, and the key's value.
// The value is valid only during the call. An error stops the iteration.
type visitor func(n uint64, value []byte) error

// each visits the keys with the given prefix and a number in [from, to).
func (l *Reader) each(prefix string, from, to uint64, backward bool, visit visitor) error {
	if from >= to {
		return nil
	}
	it, err := l.db.NewIter(&pebble.IterOptions{
		LowerBound: db.NumberedKey(prefix, from), UpperBound: db.NumberedKey(prefix, to),
	})
	if err != nil {
		return err
	}
	defer it.Close()
	first, next := it.First, it.Next
	if backward {
		first, next = it.Last, it.Prev
	}
	for ok := first(); ok; ok = next() {
		if err := visit(binary.BigEndian.Uint64(it.Key()[len(prefix):]), it.Value()); err != nil {
			return err
		}
	}
	return it.Error()
}

// readBlock reads a block without the encrypted parts of its records.
func (l *Reader) readBlock(first uint64) (p *block, err error) {
	err = l.get(prefixBlock, first, func(data []byte) error {
		p, err = decodeBlock(first, data)
		return err
	})
	return p, err
}

func (l *Reader) readPrivate(p *block) error {
	return l.get(prefixPrivate, p.first, func(data []byte) error {
		d := leafReader{rest: data}
		if p.private = d.readTexts(); d.failed || len(p.private) != BlockSize {
			return format.ErrMalformed
		}
		return nil
	})
}

// eachStoredLeaf visits the encoded records in [from, to) that are still on disk, oldest first. It
// includes records that are marked as pruned but not deleted yet.
func (l *Reader) eachStoredLeaf(from, to uint64, visit visitor) error {
	if err := l.each(prefixKept, from, min(to, l.Dropped), false, visit); err != nil {
		return err
	}
	var leaf []byte
	for seq := max(from, l.Dropped); seq < min(to, l.InBlocks); {
		p, err := l.readBlock(BlockStart(seq))
		if err == nil {
			err = l.readPrivate(p)
		}
		for ; err == nil && seq < min(to, p.first+BlockSize); seq++ {
			leaf = p.appendLeaf(leaf[:0], int(seq-p.first))
			err = visit(seq, leaf)
		}
		if err != nil {
			return err
		}
	}
	return l.each(prefixLeaf, max(from, l.InBlocks), to, false, visit)
}

// Leaves visits the encoded records [from, to), oldest first. Each leaf is valid only during the
// call to visit. Leaves returns the first error from visit, or ErrPruned when it reaches a pruned
// record.
func (l *Reader) Leaves(from, to uint64, visit func(leaf []byte) error) error {
	next := from
	pruned := func() error { return fmt.Errorf("record %d: %w, which begins at record %d", next, ErrPruned, l.First) }
	err := l.eachStoredLeaf(from, to, func(seq uint64, leaf []byte) error {
		if next < l.First && (seq != next || !l.isKept(leaf)) {
			return pruned()
		}
		next++
		return visit(leaf)
	})
	if err == nil && next < min(to, l.First) {
		return pruned()
	}
	return err
}

// Records is like Leaves, but decodes each leaf.
func (l *Reader) Records(from, to uint64, visit func(Record) error) error {
	return l.Leaves(from, to, func(leaf []byte) error { return visitParsed(leaf, visit) })
}

func visitParsed(leaf []byte, visit func(Record) error) error {
	r, err := ParseLeaf(leaf)
	if err != nil {
		return err
	}
	return visit(r)
}

// Search returns the number of the first record in [from, to) for which `reached` returns true, or
// `to` if there is none. It uses binary search and skips pruned records. `reached` must depend only
// on Record.Index and Record.Time, because the other fields may be unset.
func (l *Reader) Search(from, to uint64, reached func(Record) bool) (seq uint64, failed error) {
	from = min(max(from, l.First), to)
	seq = from + uint64(sort.Search(int(to-from), func(i int) bool {
		r, err := l.indexAndTime(from + uint64(i))
		failed = cmp.Or(failed, err)
		return reached(r)
	}))
	return seq, failed
}

// indexAndTime returns a record in which at least Index and Time are set.
func (l *Reader) indexAndTime(seq uint64) (r Record, err error) {
	if seq >= l.InBlocks {
		err = l.get(prefixLeaf, seq, func(leaf []byte) error {
			r, err = ParseLeaf(leaf)
			return err
		})
		return r, err
	}
	p, err := l.readBlock(BlockStart(seq))
	if err != nil {
		return r, err
	}
	return Record{Index: p.index[seq-p.first], Time: int64(p.time[seq-p.first])}, nil
}
