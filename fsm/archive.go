package fsm

import (
	"errors"
	"iter"
)

// ArchiveObject locates the object in which a sink has stored the audit records [From, To). It is
// also the command that records this. It needs no MAC, because the object is always read back
// before it is trusted. The command is not audited, because its record would in turn need
// archiving.
type ArchiveObject struct {
	Sink     [8]byte // ID of the sink
	From, To uint64
	Name     string
	Version  string // S3 version ID, if any
	Time     int64  // time of the object's last record; set by Apply
}

// AuditPrune deletes the audit records below To, after the leader has read their archive object
// back. The result is CodeDenied unless the sink is an archive, From is at most AuditFirst, and the
// object's last record is older than the retention period.
type AuditPrune struct {
	Sink     string
	From, To uint64 // range of records in the archive object
}

const (
	prefixArchived = "archived/"
	maxObjectName  = 1024 // maximum bytes in an object name or version ID, as in S3
)

func objArchived(sink [8]byte, from, to uint64) string {
	return prefixArchived + string(sink[:]) + string(be64(to)) + string(be64(from))
}

// ArchiveObjects yields a sink's objects with To > seq, ordered by To. Objects may overlap.
func (s *Store) ArchiveObjects(sink [8]byte, seq uint64) iter.Seq[ArchiveObject] {
	return func(yield func(ArchiveObject) bool) {
		for _, o := range s.scan(prefixArchived+string(sink[:]), objArchived(sink, 0, seq+1)) {
			if !yield(*o.(*ArchiveObject)) {
				return
			}
		}
	}
}

// AuditRetentionStart returns the start of the retention period of record seq, in Unix
// milliseconds. That is normally the record's timestamp, which the caller passes as dated. The
// start is earlier if cluster time was later set back before that timestamp; otherwise a clock that
// once ran years ahead would block pruning for years. It returns the errors of AuditBefore.
func (s *Store) AuditRetentionStart(seq uint64, dated int64) (int64, error) {
	mark, _ := read[clockMark](s, ObjClock)
	before, err := s.AuditBefore(mark.Changed)
	if err == nil && mark.Changed != 0 && seq < before {
		return min(dated, mark.Corrected), nil
	}
	return dated, err
}

func (b *ArchiveObject) apply(t *tx) outcome {
	if b.From >= b.To || b.To > t.s.auditSize || b.Name == "" || max(len(b.Name), len(b.Version)) > maxObjectName {
		return reject(CodeInvalid)
	}
	leaf, err := t.s.AuditLeaf(b.To - 1)
	if errors.Is(err, ErrPruned) {
		return reject(CodeNotFound)
	}
	t.must(err)
	last, err := ParseLeaf(leaf)
	t.must(err)
	o := *b
	o.Time = last.Time
	t.put(objArchived(o.Sink, o.From, o.To), &o)
	return done()
}

func (b *AuditPrune) apply(t *tx) outcome {
	sink, retention := find[Sink](t, ObjSink(b.Sink)), find[Retention](t, ObjRetention)
	if sink == nil || !sink.Archive || retention == nil || retention.Keep == 0 {
		return reject(CodeDenied)
	}
	o := find[ArchiveObject](t, objArchived(sink.ID, b.From, b.To))
	if o == nil || o.From > t.s.AuditFirst() {
		return reject(CodeDenied)
	}
	written, err := t.s.AuditRetentionStart(o.To-1, o.Time)
	if t.must(err); t.time-written < retention.Keep {
		return reject(CodeDenied)
	}
	if code := t.pruneAudit(o.To); code != CodeOK {
		return reject(code)
	}
	return done()
}
