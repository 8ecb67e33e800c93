package fsm

import (
	"cmp"
	"sort"
)

// AuditSpan is the audit records [From, To).
type AuditSpan struct{ From, To uint64 }

// objClockBefore names what ObjClock was before the correction at a Raft index; zeros before the
// first.
func objClockBefore(index uint64) string { return ObjClock + "/" + string(be64(index)) }

// AuditSpans returns where the records are whose time t has since <= t < until (Unix milliseconds;
// 0: no bound), newest span first. Cluster time only goes back at a correction, so there is one
// binary search between each two corrections. No span begins before AuditFirst. It returns the
// errors of AuditBefore.
func (s *Store) AuditSpans(since, until int64) ([]AuditSpan, error) {
	var spans []AuditSpan
	first := s.AuditFirst()
	end := s.AuditSize() // before the mark, so that no correction below it is missed
	mark, _ := read[clockMark](s, ObjClock)
	for ; end > first; mark, _ = read[clockMark](s, objClockBefore(mark.Changed)) {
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

// AuditBefore returns the number of audit records written before a Raft index, but at least
// AuditFirst. It uses binary search. It returns ErrMalformed for a damaged record, or an error if
// the store is closed or unreadable.
func (s *Store) AuditBefore(index uint64) (uint64, error) {
	if index == 0 {
		return s.AuditFirst(), nil
	}
	return s.firstRecord(AuditSpan{0, s.AuditSize()}, func(r AuditRecord) bool { return r.Index >= index })
}

// firstRecord finds the record from which on reached is true, or in.To. It skips pruned records.
// reached may use Index and Time.
func (s *Store) firstRecord(in AuditSpan, reached func(AuditRecord) bool) (seq uint64, err error) {
	err = readLog(s, func(l *logReader) (failed error) {
		from := min(max(in.From, l.First), in.To)
		seq = from + uint64(sort.Search(int(in.To-from), func(i int) bool {
			r, err := l.when(from + uint64(i))
			failed = cmp.Or(failed, err)
			return reached(r)
		}))
		return failed
	})
	return seq, err
}

// when reads at least Index and Time of a record.
func (l *logReader) when(seq uint64) (r AuditRecord, err error) {
	if seq >= l.Packed {
		err = l.get(prefixLeaf, seq, func(leaf []byte) error {
			r, err = ParseLeaf(leaf)
			return err
		})
		return r, err
	}
	p, err := l.pack(packStart(seq))
	if err != nil {
		return r, err
	}
	return AuditRecord{Index: p.index[seq-p.first], Time: int64(p.time[seq-p.first])}, nil
}
