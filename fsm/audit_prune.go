package fsm

import (
	"github.com/hizo/hizo/fsm/internal/auditlog"
	"github.com/hizo/hizo/fsm/internal/db"
)

// objAuditMarks is the database key of the only auditlog.Marks object. That object records which
// audit records have been packed into blocks, and which have been pruned.
const objAuditMarks = "auditmarks"

// keptRecords selects the audit records that are never pruned, because offline verifiers need them
// to learn who may sign checkpoints.
var keptRecords = AuditQuery{
	Actions: []string{ActionGenesis, ActionJoin, ActionApprove, ActionRemove, ActionRestore, ActionRecover},
	Where:   func(r AuditRecord) bool { return r.Decision == Allowed && r.Outcome == CodeOK },
}

// AuditFirst returns the number of the first audit record that is not pruned.
func (s *Store) AuditFirst() uint64 {
	marks, _ := read[auditlog.Marks](s, objAuditMarks)
	return marks.First
}

func marksOf(f finder) auditlog.Marks { return valueOf[auditlog.Marks](f, objAuditMarks) }

// committedLog returns a reader of the audit log as it was before the current Raft entry.
func committedLog(t *tx) *auditlog.Reader {
	return auditlog.NewReader(db.Pebble(t.s.db), marksOf(t.s), &keptRecords)
}

// pruneAudit marks all audit records before record number `below` as pruned. A signed checkpoint
// from an earlier Raft entry must cover those records. The records become unreadable immediately,
// but their data is deleted only when the next Raft entry is applied.
func (t *tx) pruneAudit(below uint64) Code {
	marks := marksOf(t)
	if newest, _ := t.s.LatestCheckpoint(); below <= marks.First || below > newest.Size {
		return CodeInvalid
	}
	marks.First = below
	t.put(objAuditMarks, &marks)
	return CodeOK
}

// maintainAuditLog runs at the end of each Raft entry. It packs audit records into a block once
// there are enough to fill one, and deletes the blocks whose records are pruned. It ignores records
// that the current entry has added or pruned.
func (t *tx) maintainAuditLog() {
	before := marksOf(t.s)
	dropTo := min(auditlog.BlockStart(before.First), before.InBlocks)
	buildTo := auditlog.BlockStart(t.s.auditSize)
	if dropTo == before.Dropped && buildTo == before.InBlocks {
		return
	}
	if dropTo > before.Dropped {
		t.dropBlocks(before.Dropped, dropTo)
		if dropTo == auditlog.BlockStart(before.First) {
			// Schedule a compaction of the deleted keys to reclaim disk space. Start the key ranges
			// at record 0, in case a restart interrupted an earlier compaction.
			checkpoints := db.KeyRange{From: []byte(objCheckpoint(0)), To: []byte(objCheckpoint(dropTo))}
			t.freed = append([]db.KeyRange{checkpoints}, auditlog.BlockRanges(dropTo)...)
		}
	}
	for first := before.InBlocks; first < buildTo; first += auditlog.BlockSize {
		t.must(auditlog.BuildBlock(&t.audit, committedLog(t), first))
	}
	marks := marksOf(t)
	marks.Dropped, marks.InBlocks = dropTo, buildTo
	t.put(objAuditMarks, &marks)
	t.accept()
}

// dropBlocks deletes the blocks that hold the audit records [from, to), and most signed checkpoints
// in that range. It keeps the checkpoints just before and just after each change to the set of
// signing nodes. It also keeps the Merkle tree hashes needed to prove those checkpoints.
func (t *tx) dropBlocks(from, to uint64) {
	var retained []uint64
	for _, seq := range t.s.trustChanges() {
		before, _ := t.s.checkpointUpTo(seq)
		over, _ := t.s.CheckpointFrom(seq + 1)
		for _, c := range []Checkpoint{before, over} {
			if max(from, 1) <= c.Size && c.Size < to {
				// Keep this checkpoint by storing it again. The range deletion below removes it,
				// but t.put takes effect later, at commit.
				t.put(objCheckpoint(c.Size), &c)
				retained = append(retained, c.Size)
			}
		}
	}
	t.must(auditlog.DropBlocks(&t.audit, committedLog(t), from, to, retained))
	t.must(batchOf(t).DeleteRange([]byte(objCheckpoint(from)), []byte(objCheckpoint(to)), nil))
}
