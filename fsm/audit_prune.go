package fsm

import (
	"fmt"
	"slices"
)

// keptRecords selects the records that are never pruned. Verifiers learn the signers of checkpoints
// from them.
var keptRecords = AuditQuery{
	Actions: []string{ActionGenesis, ActionJoin, ActionApprove, ActionRemove, ActionRestore, ActionRecover},
	Where:   func(r AuditRecord) bool { return r.Decision == Allowed && r.Outcome == CodeOK },
}

func isKept(leaf []byte) bool {
	r, err := ParseLeaf(leaf)
	return err == nil && keptRecords.matches(r)
}

// AuditFirst returns the number from which the store has all audit records. It is 0 until records
// are pruned.
func (s *Store) AuditFirst() uint64 {
	marks, _ := read[auditMarks](s, objAuditMarks)
	return marks.First
}

func marksOf(f finder) auditMarks {
	if m := find[auditMarks](f, objAuditMarks); m != nil {
		return *m
	}
	return auditMarks{}
}

// committedLog reads the audit log as it was before this entry.
func committedLog(t *tx) *logReader {
	return &logReader{db: pebbleOf(t.s.db), auditMarks: marksOf(t.s)}
}

// pruneAudit stages that the records below a number are pruned. A checkpoint of an earlier entry
// has to cover them. Readers miss them at once, and the next entry deletes their packs.
func (t *tx) pruneAudit(below uint64) Code {
	marks := marksOf(t)
	if newest, _ := t.s.LatestCheckpoint(); below <= marks.First || below > newest.Size {
		return CodeInvalid
	}
	marks.First = below
	t.put(objAuditMarks, &marks)
	return CodeOK
}

// tidyAudit ends each entry. It drops what earlier entries have pruned, and packs what they have
// completed.
func (t *tx) tidyAudit() {
	before := marksOf(t.s)
	dropTo := min(packStart(before.First), before.Packed)
	packTo := packStart(t.s.size)
	if dropTo == before.Dropped && packTo == before.Packed {
		return
	}
	if dropTo > before.Dropped {
		t.dropPacks(before.Dropped, dropTo)
		if dropTo == packStart(before.First) {
			t.reclaim(dropTo, prefixCheckpoint, prefixIndex, prefixPack, prefixPrivate)
		}
	}
	for first := before.Packed; first < packTo; first += packSize {
		t.pack(first)
	}
	marks := marksOf(t)
	marks.Dropped, marks.Packed = dropTo, packTo
	t.put(objAuditMarks, &marks)
	t.accept()
}

// leavesOfPack returns the packSize leaves from first on, which earlier entries have written.
func (t *tx) leavesOfPack(first uint64) [][]byte {
	leaves := t.s.packer.remembered(first, t.size)
	if leaves != nil {
		return leaves
	}
	t.must(committedLog(t).each(prefixLeaf, first, first+packSize, false, func(_ uint64, leaf []byte) error {
		leaves = append(leaves, slices.Clone(leaf))
		return nil
	}))
	if len(leaves) != packSize {
		t.must(fmt.Errorf("%d of the audit records %d to %d are missing", packSize-len(leaves), first, first+packSize-1))
	}
	return leaves
}

// pack replaces the leaves from first on by their pack.
func (t *tx) pack(first uint64) {
	end, leaves, k := first+packSize, t.leavesOfPack(first), &t.s.packer
	p, err := k.pack(first, leaves)
	t.must(err)
	t.set(prefixIndex, first, p.filter())
	k.buffer = p.appendPublic(k.buffer[:0])
	kept, err := keptRecords.rows(nil, k.buffer)
	t.must(err)
	for _, row := range kept {
		t.set(prefixKept, first+uint64(row), leaves[row])
	}
	t.set(prefixPack, first, k.buffer)
	k.buffer = appendTexts(k.buffer[:0], p.private)
	t.set(prefixPrivate, first, k.buffer)
	t.deleteRange(prefixLeaf, first, end)
	// With this key all new tables of leaves overlap, so Pebble merges them. If each overlapped
	// only the one before, they would pile up as sublevels of level 0, and every read of the state
	// would look at each sublevel.
	t.must(batchOf(t).Delete(numberedKey(prefixLeaf, 0), nil))
}

// dropPacks deletes the packs and checkpoints of the records [from, to). The checkpoints on both
// sides of each change of signers stay. So do the leaf hashes of their packs, and of the packs of
// kept records.
func (t *tx) dropPacks(from, to uint64) {
	l := committedLog(t)
	var needed []uint64
	for _, seq := range t.s.trustChanges() {
		before, _ := t.s.checkpointUpTo(seq)
		over, _ := t.s.CheckpointFrom(seq + 1)
		for _, c := range []Checkpoint{before, over} {
			if max(from, 1) <= c.Size && c.Size < to {
				t.put(objCheckpoint(c.Size), &c) // objects are written after the deletion below
				needed = append(needed, packStart(c.Size))
			}
		}
	}
	t.must(l.each(prefixKept, from, to, false, func(seq uint64, _ []byte) error {
		needed = append(needed, packStart(seq))
		return nil
	}))
	slices.Sort(needed)
	for _, first := range slices.Compact(needed) {
		hashes, err := l.leafHashes(first)
		t.must(err)
		var joined []byte
		for _, h := range hashes {
			joined = append(joined, h[:]...)
		}
		t.set(prefixHashes, first, joined)
	}
	for _, prefix := range []string{prefixCheckpoint, prefixIndex, prefixPack, prefixPrivate} {
		t.deleteRange(prefix, from, to)
	}
}

// deleteRange deletes the numbered keys [from, to) straight in the batch.
func (t *tx) deleteRange(prefix string, from, to uint64) {
	t.must(batchOf(t).DeleteRange(numberedKey(prefix, from), numberedKey(prefix, to), nil))
}

// reclaim has the numbered keys below a number compacted after this entry. It begins at 0, which
// makes up for a compaction that a restart cut off.
func (t *tx) reclaim(below uint64, prefixes ...string) {
	for _, prefix := range prefixes {
		t.freed = append(t.freed, keyRange{numberedKey(prefix, 0), numberedKey(prefix, below)})
	}
}
