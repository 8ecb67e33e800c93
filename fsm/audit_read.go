package fsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"
)

// Keys of the audit log. The number of a record follows the slash, big-endian. For a pack it is
// that of its first record.
const (
	prefixHash    = "hash/"        // the hashes that the last leaf of a pack completed
	prefixLeaf    = "leaf/"        // a leaf that is not packed yet
	prefixHashes  = "leafhashes/"  // the leaf hashes of a dropped pack that proofs still need
	prefixIndex   = "leafindex/"   // the filter of a pack
	prefixKept    = "leafkept/"    // a copy of a packed leaf that is never pruned
	prefixPack    = "leafpack/"    // the public part of a pack
	prefixPrivate = "leafprivate/" // the private parts of a pack
)

func numberedKey(prefix string, n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, len(prefix)+8), prefix...), n)
}

// packStart is the first record of the pack that record seq belongs to.
func packStart(seq uint64) uint64 { return seq &^ (packSize - 1) }

const objAuditMarks = "auditmarks"

// auditMarks says in which form the audit log is stored. While it is absent, all marks are 0.
type auditMarks struct {
	First   uint64 // records below it are pruned
	Packed  uint64 // records below it were packed
	Dropped uint64 // packs below it are deleted; it follows First and Packed
	Thinned uint64 // checkpoints up to this size are thinned
}

var (
	// ErrOutOfRange means that a record number or tree size is outside the audit log.
	ErrOutOfRange = errors.New("beyond the audit log")
	// ErrPruned means that a read needs audit records that only the archive still has.
	ErrPruned = errors.New("pruned from the audit log")

	// errClosed is the error of all reads that come after Close and can return one.
	errClosed = errors.New("state store is closed")
	errEnough = errors.New("the reader wants no more records")
)

// logReader reads the audit log from a state that does not change meanwhile.
type logReader struct {
	db pebble.Reader
	auditMarks
	archived func(from, to uint64) ([][]byte, error) // see AuditHashes
	hashed   map[uint64][]tlog.Hash                  // leaf hashes, by the first record of their pack
}

func newLogReader(db pebble.Reader) (*logReader, error) {
	l := &logReader{db: db}
	data, closer, err := db.Get([]byte(objAuditMarks))
	if errors.Is(err, pebble.ErrNotFound) {
		return l, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the marks of the audit log: %w", err)
	}
	defer closer.Close()
	o, err := decodeObject(objAuditMarks, data)
	if err != nil {
		return nil, fmt.Errorf("read the marks of the audit log: %w", err)
	}
	l.auditMarks = *o.(*auditMarks)
	return l, nil
}

// readLog reads from a snapshot of the database, because Apply moves records into packs meanwhile.
func readLog(s *Store, read func(*logReader) error) error {
	db := s.acquire()
	if db == nil {
		return errClosed
	}
	defer db.release()
	snapshot := pebbleOf(db).NewSnapshot()
	defer snapshot.Close()
	l, err := newLogReader(snapshot)
	if err != nil {
		return err
	}
	return read(l)
}

// get calls use with a value, which is valid during the call. If there is none, the error is
// pebble.ErrNotFound.
func (l *logReader) get(prefix string, n uint64, use func([]byte) error) error {
	data, closer, err := l.db.Get(numberedKey(prefix, n))
	if err == nil {
		defer closer.Close()
		err = use(data)
	}
	if err != nil {
		return fmt.Errorf("audit log: %s%d: %w", prefix, n, err)
	}
	return nil
}

// visitor gets a number and its value, which is valid during the call. An error ends the visits.
type visitor func(n uint64, value []byte) error

// each visits the keys of a prefix with the numbers [from, to).
func (l *logReader) each(prefix string, from, to uint64, backward bool, visit visitor) error {
	if from >= to {
		return nil
	}
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: numberedKey(prefix, from), UpperBound: numberedKey(prefix, to)})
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

// pack reads a pack without its private parts.
func (l *logReader) pack(first uint64) (p *pack, err error) {
	err = l.get(prefixPack, first, func(data []byte) error {
		p, err = decodePack(first, data)
		return err
	})
	return p, err
}

func (l *logReader) readPrivate(p *pack) error {
	return l.get(prefixPrivate, p.first, func(data []byte) error {
		d := leafReader{rest: data}
		if p.private = d.texts(); d.failed || len(p.private) != packSize {
			return ErrMalformed
		}
		return nil
	})
}

// stored visits those of the leaves [from, to) that are on the disk, oldest first. Some of them may
// be pruned and not dropped yet.
func (l *logReader) stored(from, to uint64, visit visitor) error {
	if err := l.each(prefixKept, from, min(to, l.Dropped), false, visit); err != nil {
		return err
	}
	var leaf []byte
	for seq := max(from, l.Dropped); seq < min(to, l.Packed); {
		p, err := l.pack(packStart(seq))
		if err == nil {
			err = l.readPrivate(p)
		}
		for ; err == nil && seq < min(to, p.first+packSize); seq++ {
			leaf = p.appendLeaf(leaf[:0], int(seq-p.first))
			err = visit(seq, leaf)
		}
		if err != nil {
			return err
		}
	}
	return l.each(prefixLeaf, max(from, l.Packed), to, false, visit)
}

// leaves visits the leaves [from, to), oldest first. It ends with ErrPruned at the first one that
// is pruned.
func (l *logReader) leaves(from, to uint64, visit func(leaf []byte) error) error {
	next := from
	pruned := func() error { return fmt.Errorf("record %d: %w, which begins at record %d", next, ErrPruned, l.First) }
	err := l.stored(from, to, func(seq uint64, leaf []byte) error {
		if next < l.First && (seq != next || !isKept(leaf)) {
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

// AuditSize returns the number of audit records, including pruned ones.
func (s *Store) AuditSize() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.size
}

// AuditLeaf returns audit record seq, counted from 0, as encoded by LeafBytes. It returns
// ErrOutOfRange, ErrPruned, or an error if the store is closed or unreadable.
func (s *Store) AuditLeaf(seq uint64) (leaf []byte, err error) {
	err = readLog(s, func(l *logReader) error {
		return l.leaves(seq, seq+1, func(data []byte) error {
			leaf = bytes.Clone(data)
			return nil
		})
	})
	if err == nil && leaf == nil {
		err = fmt.Errorf("leaf %d: %w", seq, ErrOutOfRange)
	}
	return leaf, err
}

// AuditRecords yields the records [from, to), oldest first. An error ends the sequence: ErrPruned
// at the first record that is pruned.
func (s *Store) AuditRecords(from, to uint64) iter.Seq2[AuditRecord, error] {
	return records(s, AuditSpan{from, to}, func(l *logReader, visit func(AuditRecord) error) error {
		return l.leaves(from, to, func(leaf []byte) error { return visitParsed(leaf, visit) })
	})
}

// AuditRecordsBackward yields the records [from, to), newest first, back to AuditFirst. It has the
// errors of AuditFind.
func (s *Store) AuditRecordsBackward(from, to uint64) iter.Seq2[AuditRecord, error] {
	return s.AuditFind(context.Background(), AuditSpan{from, to}, AuditQuery{})
}

func visitParsed(leaf []byte, visit func(AuditRecord) error) error {
	r, err := ParseLeaf(leaf)
	if err != nil {
		return err
	}
	return visit(r)
}

// records yields what walk visits, and then its error. For an empty span it reads nothing.
func records(s *Store, in AuditSpan, walk func(l *logReader, visit func(AuditRecord) error) error) iter.Seq2[AuditRecord, error] {
	return func(yield func(AuditRecord, error) bool) {
		if in.From >= in.To {
			return
		}
		err := readLog(s, func(l *logReader) error {
			return walk(l, func(r AuditRecord) error {
				if !yield(r, nil) {
					return errEnough
				}
				return nil
			})
		})
		if err != nil && !errors.Is(err, errEnough) {
			yield(AuditRecord{}, err)
		}
	}
}
