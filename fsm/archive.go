package fsm

import (
	"errors"
	"iter"
)

// ArchiveObject describes the file or S3 object in which an audit sink has stored the audit records
// [From, To). It is also the command that stores this description.
//
// The command is not audited, because its audit record would in turn have to be archived. The
// description needs no MAC, because the archive is read back and verified before it is trusted.
type ArchiveObject struct {
	Sink     [8]byte // ID of the sink
	From, To uint64
	Name     string
	Version  string // S3 version ID, if any
	Time     int64  // timestamp of the last audit record in the object; set by Apply
}

// AuditPrune deletes the audit records below To. The leader proposes it after reading those records
// back from the archive. The result is CodeDenied unless all of the following hold:
//   - The sink is an archive.
//   - From is at most AuditFirst, so no unarchived record is deleted.
//   - The last record in the archive object is older than the retention period.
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

// ArchiveObjects yields the sink's archive objects that hold audit record seq or later records (To
// > seq), ordered by To. The record ranges of the objects may overlap.
func (s *Store) ArchiveObjects(sink [8]byte, seq uint64) iter.Seq[ArchiveObject] {
	return func(yield func(ArchiveObject) bool) {
		for _, o := range s.scan(prefixArchived+string(sink[:]), objArchived(sink, 0, seq+1)) {
			if !yield(*o.(*ArchiveObject)) {
				return
			}
		}
	}
}

// AuditRetentionStart returns when the retention period of audit record seq starts, in Unix
// milliseconds. The result is normally `dated`, the record's timestamp. If cluster time was later
// set back to before that timestamp, the result is the time to which it was set back. The errors
// are those of AuditBefore.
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
