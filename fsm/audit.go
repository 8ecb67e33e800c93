package fsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
)

// AuditRecord is one leaf of the audit log's Merkle tree. Its LeafBytes method returns the
// canonical encoding that the tree hashes (RFC 6962, section 2.1). Seq is the record's number,
// starting at 0. Index is the Raft index, and Time is cluster time in Unix milliseconds. The other
// fields come from the Audit and Result types.
//
// One record can cover several actions. For example, the Start command logs in and reads secrets.
// Its record describes the login, and has one AuditPart for each secret read. AuditRecord.Expand
// splits such a record into one record per action.
type AuditRecord = auditlog.Record

// AuditPart describes an additional action in an audit record that covers several actions.
type AuditPart = auditlog.Part

// AuditQuery selects audit records by Principals, Resources and Actions. A record must match one
// name in each non-empty list, and a name that ends in a slash matches as a prefix. The Where field
// is an optional filter on the other unencrypted fields. The Distinct field allows the search to
// skip repeated records.
type AuditQuery = auditlog.Query

// These audit actions change which nodes may sign audit checkpoints. Offline verifiers learn the
// signers from the audit records with these actions. To prevent forgery, Apply generates these
// records itself. It rejects a command that supplies one.
const (
	ActionGenesis = "genesis"
	ActionJoin    = "join"
	ActionApprove = "approve"
	ActionRemove  = "remove"
)

var (
	// ErrOutOfRange means that a record number or tree size is outside the audit log.
	ErrOutOfRange = auditlog.ErrOutOfRange
	// ErrPruned means that a read needs audit records that were deleted from the cluster and remain
	// only in the external archive.
	ErrPruned = auditlog.ErrPruned

	errStopIteration = errors.New("iteration was stopped")
)

// ParseLeaf decodes a result of AuditRecord.LeafBytes. It returns an *UnknownFormatError for
// another format byte, and ErrMalformed for any other input that is not canonical.
func ParseLeaf(data []byte) (AuditRecord, error) { return auditlog.ParseLeaf(data) }

// writeAuditRecords appends the command's audit records to the Merkle tree. If Kind.OneRecord is
// set for the command, it writes only one record. That record describes the first action, and holds
// each further action as an AuditPart.
func (t *tx) writeAuditRecords(out *outcome) {
	cmd := &t.cmd
	records := len(cmd.Audits)
	var parts []AuditPart
	if t.kind.OneRecord && records > 1 {
		records, parts = 1, make([]AuditPart, records-1)
		for i := range parts {
			parts[i] = t.describeAction(out, i+1)
		}
	}
	for i := range records {
		a, own := &cmd.Audits[i], t.describeAction(out, i)
		r := AuditRecord{
			Seq: t.audit.Size(), Index: t.index, Time: t.time, Principal: cmd.Principal,
			Action: own.Action, Resource: own.Resource, Version: own.Version, Decision: a.Decision,
			Policies: own.Policies, Outcome: out.Code, Detail: own.Detail, Count: max(a.Count, 1),
			Generation: a.Generation, Private: a.Private, Parts: parts,
		}
		if a.Decision != Allowed && out.Code == CodeOK {
			r.Outcome = CodeDenied
		}
		t.must(t.audit.Append(&r))
	}
}

// describeAction returns the command's Audits[i] as an AuditPart, and adds the results of applying
// the command, such as the secret version.
func (t *tx) describeAction(out *outcome, i int) AuditPart {
	a := &t.cmd.Audits[i]
	r := AuditPart{Action: a.Action, Resource: a.Resource, Policies: a.Policies, Detail: a.Detail}
	if i < len(out.versions) {
		r.Version = out.versions[i]
	}
	if t.kind.Action != "" {
		r.Action, r.Detail = t.kind.Action, out.detail
	}
	if out.note != "" {
		r.Detail = joinDetails(r.Detail, out.note)
	}
	switch {
	case out.Duplicate:
		r.Detail = joinDetails(r.Detail, "duplicate")
	case i < len(out.withheld) && out.withheld[i]:
		r.Detail = joinDetails(r.Detail, "withheld: another reference of the request was rejected")
	}
	return r
}

// joinDetails joins two parts of an audit record's Detail field.
func joinDetails(detail, more string) string {
	if detail == "" {
		return more
	}
	return detail + "; " + more
}

// AuditSize returns the number of audit records, including pruned ones.
func (s *Store) AuditSize() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.auditSize
}

// AuditLeaf returns audit record seq, counted from 0, as encoded by LeafBytes. It returns
// ErrOutOfRange, ErrPruned, or an error if the store is closed or unreadable.
func (s *Store) AuditLeaf(seq uint64) (leaf []byte, err error) {
	err = readLog(s, func(l *auditlog.Reader) error {
		return l.Leaves(seq, seq+1, func(data []byte) error {
			leaf = bytes.Clone(data)
			return nil
		})
	})
	if err == nil && leaf == nil {
		err = fmt.Errorf("leaf %d: %w", seq, ErrOutOfRange)
	}
	return leaf, err
}

// AuditRecords yields the records [from, to), oldest first. The sequence stops at the first error.
// Reaching a pruned record yields ErrPruned. A record that covers several actions is yielded once;
// call AuditRecord.Expand to split it.
func (s *Store) AuditRecords(from, to uint64) iter.Seq2[AuditRecord, error] {
	return iterateRecords(s, AuditSpan{from, to}, func(l *auditlog.Reader, visit func(AuditRecord) error) error {
		return l.Records(from, to, visit)
	})
}

// AuditRecordsBackward yields the records [from, to), newest first, and stops before any pruned
// records. It is AuditFind with a query that matches every record.
func (s *Store) AuditRecordsBackward(from, to uint64) iter.Seq2[AuditRecord, error] {
	return s.AuditFind(context.Background(), AuditSpan{from, to}, AuditQuery{})
}

// AuditFind yields the records in a span that match q, newest first, and stops before any pruned
// records. It uses an index to skip blocks of records that cannot match. The sequence stops at the
// first error: a context error, ErrMalformed for damaged data, or an error from a closed store or
// from Pebble.
//
// A record that covers several actions is split with AuditRecord.Expand, and the matching actions
// are yielded in reverse order. Consecutive results can therefore have the same Seq.
func (s *Store) AuditFind(ctx context.Context, in AuditSpan, q AuditQuery) iter.Seq2[AuditRecord, error] {
	return iterateRecords(s, in, func(l *auditlog.Reader, visit func(AuditRecord) error) error {
		return l.Find(ctx, in.From, in.To, q, visit)
	})
}

// AuditSpan is the range of audit records [From, To).
type AuditSpan struct{ From, To uint64 }

// objClockBefore returns the database key of a saved copy of the ObjClock object. The copy holds
// the object's value from before the clock correction at the given Raft index. For the first
// correction, the copy is the zero value.
func objClockBefore(index uint64) string { return ObjClock + "/" + string(be64(index)) }

// AuditSpans returns the ranges of unpruned audit records with since <= Time < until, newest first.
// Both bounds are Unix milliseconds, and 0 means unbounded. There can be several ranges if a clock
// correction has set cluster time back. The errors are those of AuditBefore.
func (s *Store) AuditSpans(since, until int64) ([]AuditSpan, error) {
	var spans []AuditSpan
	// Read the log's size before reading the last clock correction (clockMark). In the opposite
	// order, a new correction could happen between the two reads. The size would then include
	// records from after a correction that this function does not know about.
	end := s.AuditSize()
	mark, _ := read[clockMark](s, ObjClock)
	// Read AuditFirst in each round. Pruning can raise it, and `end` never falls below it.
	for ; end > s.AuditFirst(); mark, _ = read[clockMark](s, objClockBefore(mark.Changed)) {
		begin, err := s.AuditBefore(mark.Changed)
		begin = min(begin, end)
		span := AuditSpan{begin, end}
		if since != 0 && err == nil {
			span.From, err = s.firstRecord(span, func(r AuditRecord) bool { return r.Time >= since })
		}
		if until != 0 && err == nil {
			span.To, err = s.firstRecord(span, func(r AuditRecord) bool { return r.Time >= until })
		}
		if err != nil {
			return nil, err
		}
		if span.From < span.To {
			spans = append(spans, span)
		}
		end = begin
	}
	return spans, nil
}

// AuditBefore returns the number of audit records written before a Raft index. The result is never
// less than AuditFirst. It uses binary search. It returns ErrMalformed for a damaged record, or an
// error if the store is closed or unreadable.
func (s *Store) AuditBefore(index uint64) (uint64, error) {
	if index == 0 {
		return s.AuditFirst(), nil
	}
	return s.firstRecord(AuditSpan{0, s.AuditSize()}, func(r AuditRecord) bool { return r.Index >= index })
}

// firstRecord returns the sequence number of the first audit record in the span for which `reached`
// returns true. It runs a binary search (auditlog.Reader.Search) on a snapshot of the log.
func (s *Store) firstRecord(in AuditSpan, reached func(AuditRecord) bool) (seq uint64, err error) {
	err = readLog(s, func(l *auditlog.Reader) (err error) {
		seq, err = l.Search(in.From, in.To, reached)
		return err
	})
	return seq, err
}

// AuditHashes returns a reader of the audit tree's hashes, for building proofs with package tlog.
// The store keeps the hashes needed to prove:
//   - its checkpoints
//   - the records that are never pruned
//   - all records and tree sizes from AuditFirst on
//
// For any other hash, the reader calls the `archived` function to fetch 256 leaves, and verifies
// them against the tree. It returns an error if either step fails, or ErrPruned if `archived` is
// nil.
func (s *Store) AuditHashes(archived func(from, to uint64) ([][]byte, error)) tlog.HashReader {
	return tlog.HashReaderFunc(func(indexes []int64) (hashes []tlog.Hash, err error) {
		err = readLog(s, func(l *auditlog.Reader) error {
			l.Archived = archived
			hashes, err = l.ReadHashes(indexes)
			return err
		})
		return hashes, err
	})
}

// TreeRoot returns the SHA-256 Merkle tree hash (RFC 6962, section 2.1) of the audit tree at the
// given size. It returns ErrOutOfRange if size exceeds AuditSize, ErrPruned if it needs pruned
// hashes, or an error if the store is closed or unreadable.
func (s *Store) TreeRoot(size uint64) ([32]byte, error) {
	return proof(s, size, func(r tlog.HashReader) ([32]byte, error) {
		h, err := tlog.TreeHash(int64(size), r)
		return h, err
	})
}

// ProveRecord returns the inclusion proof of record seq in the audit tree of the given size (RFC
// 6962, section 2.1.1). It returns ErrOutOfRange unless seq < size, and the errors of TreeRoot.
func (s *Store) ProveRecord(seq, size uint64) (tlog.RecordProof, error) {
	if seq >= size {
		return nil, fmt.Errorf("leaf %d of %d: %w", seq, size, ErrOutOfRange)
	}
	return proof(s, size, func(r tlog.HashReader) (tlog.RecordProof, error) {
		return tlog.ProveRecord(int64(size), int64(seq), r)
	})
}

// ProveTree returns the consistency proof between two sizes of the audit tree (RFC 6962, section
// 2.1.2). It returns ErrOutOfRange unless 0 < old ≤ size, and the errors of TreeRoot.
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

// iterateRecords adapts the callback-based walk function to an iterator, which yields the records
// and then any error. It reads nothing if the span is empty.
func iterateRecords(
	s *Store, in AuditSpan, walk func(l *auditlog.Reader, visit func(AuditRecord) error) error,
) iter.Seq2[AuditRecord, error] {
	return func(yield func(AuditRecord, error) bool) {
		if in.From >= in.To {
			return
		}
		err := readLog(s, func(l *auditlog.Reader) error {
			return walk(l, func(r AuditRecord) error {
				if !yield(r, nil) {
					return errStopIteration
				}
				return nil
			})
		})
		if err != nil && !errors.Is(err, errStopIteration) {
			yield(AuditRecord{}, err)
		}
	}
}

// readLog calls the `read` function with a reader of a database snapshot. The snapshot is needed
// because Apply may concurrently move audit records from individual keys into blocks.
func readLog(s *Store, read func(*auditlog.Reader) error) error {
	d := s.acquire()
	if d == nil {
		return errClosed
	}
	defer d.Release()
	snap := db.Pebble(d).NewSnapshot()
	defer snap.Close()
	l, err := openAuditLog(snap)
	if err != nil {
		return err
	}
	return read(l)
}

// openAuditLog returns a reader of the audit log in the given database or snapshot. It bypasses the
// object cache, because a snapshot may be older than the cached state.
func openAuditLog(source pebble.Reader) (*auditlog.Reader, error) {
	o, _, err := loadObject(source, objAuditMarks)
	var marks auditlog.Marks
	if o != nil {
		marks = *o.(*auditlog.Marks)
	}
	return auditlog.NewReader(source, marks, &keptRecords), err
}

// checkAuditLog checks the stored audit log, and that each checkpoint matches it.
func (v *verifier) checkAuditLog() {
	roots := map[uint64]tlog.Hash{}
	for _, o := range v.objects {
		if c, ok := o.(*Checkpoint); ok {
			roots[c.Size] = tlog.Hash(c.Root)
		}
	}
	size := v.s.AuditSize()
	if err := readLog(v.s, func(l *auditlog.Reader) error { return v.audit.Check(l, size, roots) }); err != nil {
		v.reportf("the audit log has %d records: %w", size, err)
	}
}
