package fsm

import (
	"encoding/base64"
	"encoding/hex"
	"slices"
	"strings"

	"golang.org/x/mod/sumdb/tlog"
)

// apply stores a checkpoint. Signatures over the same checkpoint are gathered in one object. The
// root is compared with the tree as it was before this entry, because no signer can have seen more.
func (b *Checkpoint) apply(t *tx) outcome {
	if b.Size == 0 || b.Size > t.s.auditSize || len(b.Root) != tlog.HashSize || len(b.Signatures) == 0 ||
		len(b.Signatures) > 255 || b.Size < marksOf(t).First {
		return reject(CodeInvalid)
	}
	root, err := tlog.TreeHash(int64(b.Size), committedLog(t))
	if err != nil {
		t.must(err)
	}
	if tlog.Hash(b.Root) != root {
		return reject(CodeInvalid)
	}
	c := *b
	if have := find[Checkpoint](t, objCheckpoint(b.Size)); have != nil {
		if have.Origin != b.Origin || have.Time != b.Time {
			return reject(CodeConflict) // signatures cover origin and time, so the two sets can't stand under one text
		}
		c = *have
		c.Signatures = append(slices.Clone(have.Signatures), b.Signatures...)
	}
	// The first signature of each node stays, so that nobody can replace it by a wrong one.
	slices.SortStableFunc(c.Signatures, func(a, b Signature) int { return strings.Compare(a.Node, b.Node) })
	c.Signatures = slices.CompactFunc(c.Signatures, func(a, b Signature) bool { return a.Node == b.Node })
	t.put(objCheckpoint(b.Size), &c)
	t.thinCheckpoints()
	return done()
}

// A later checkpoint proves all that an earlier one proves, except how early the records were
// there. So of the checkpoints that are older than thinAfter, only the last of each thinPeriod and
// of each thinRecords stays.
const (
	thinAfter   = 24 * thinPeriod
	thinPeriod  = 3_600_000 // ms
	thinRecords = 1 << 14
	thinAtOnce  = 256 // checkpoints that one command looks at
)

// thinCheckpoints deletes old checkpoints. Those on both sides of a change of signers stay, because
// verifiers follow them.
func (t *tx) thinCheckpoints() {
	marks, changes := marksOf(t), t.s.trustChanges()
	var c *Checkpoint
	looked := 0
	for _, o := range t.s.scan(prefixCheckpoint, objCheckpoint(marks.Thinned+1)) {
		next := o.(*Checkpoint)
		if c != nil {
			// the clock may have been set back
			if looked == thinAtOnce || max(t.time-c.Time, c.Time-t.time) < thinAfter {
				break
			}
			beside := slices.ContainsFunc(changes, func(seq uint64) bool { return marks.Thinned <= seq && seq < next.Size })
			if !beside && c.Time/thinPeriod == next.Time/thinPeriod && c.Size/thinRecords == next.Size/thinRecords {
				t.del(objCheckpoint(c.Size))
			}
			marks.Thinned = c.Size
			looked++
		}
		c = next
	}
	if looked > 0 {
		t.put(objAuditMarks, &marks)
	}
}

// trustChanges lists the audit records of changes of signers and of recoveries, in no order.
func (s *Store) trustChanges() []uint64 {
	recovery, _ := s.Recovery()
	return append(s.SignerChanges(0), recovery.Records...)
}

// putSigners stores that from the audit record of this command on, the approved members may sign
// checkpoints.
func (t *tx) putSigners() {
	set := new(signerSet)
	for _, m := range all[Member](t, ObjMember("")) {
		if m.Approved {
			set.Signers = append(set.Signers, Signer{ID: m.ID, Key: m.Key})
		}
	}
	t.put(objSigners(t.audit.Size()+1), set)
}

// signersChanged is the outcome of a command that changed who may sign checkpoints. Its audit
// record names the member.
func signersChanged(c *Cluster, m *Member) outcome {
	out := done()
	out.detail = signerDetail(c, m)
	return out
}

func signerDetail(c *Cluster, m *Member) string {
	return "cluster=" + hex.EncodeToString(c.ID[:]) + " node=" + m.ID +
		" key=" + base64.StdEncoding.EncodeToString(m.Key)
}
