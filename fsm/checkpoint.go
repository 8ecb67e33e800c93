package fsm

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/fsm/internal/db"
)

// A checkpoint is a statement about the audit log's Merkle tree, signed by nodes. Anyone who holds
// a checkpoint can later verify that no record was changed or removed. Each change to the set of
// signing nodes also has an audit record. An offline verifier can therefore reconstruct that set
// for any point since the cluster was created.

// Checkpoint is a signed statement of the audit tree's size and root hash, like a signed tree head
// (RFC 6962, section 3.5).
type Checkpoint struct {
	Origin     string
	Size       uint64
	Root       []byte
	Time       int64
	Signatures []Signature // sorted by node ID
}

// Signature is one node's signature over the result of Checkpoint.NoteText.
type Signature struct {
	Node      string
	Signature []byte // uses the algorithm of the node's key; see package identity
}

// Signer is a node that is authorized to sign checkpoints.
type Signer struct {
	ID  string
	Key []byte // public key in PKIX form
}

// signerSet lists the nodes authorized to sign checkpoints. Its database key contains the audit
// tree size at which the set takes effect. Old sets are never deleted, because a verifier needs to
// know who signed earlier checkpoints in order to trust later ones.
type signerSet struct{ Signers []Signer }

const (
	prefixCheckpoint = "checkpoint/"
	prefixSigners    = "signers/"
)

func objCheckpoint(size uint64) string { return prefixCheckpoint + string(be64(size)) }
func objSigners(size uint64) string    { return prefixSigners + string(be64(size)) }

// NoteText returns the text that nodes sign: a checkpoint in the format of
// https://c2sp.org/tlog-checkpoint, with its time as an extension line.
func (c Checkpoint) NoteText() []byte {
	b := append([]byte(c.Origin), '\n')
	b = append(strconv.AppendUint(b, c.Size, 10), '\n')
	b = append(base64.StdEncoding.AppendEncode(b, c.Root), "\ntime "...)
	return append(strconv.AppendInt(b, c.Time, 10), '\n')
}

// Checkpoint returns the checkpoint that covers exactly the given number of audit records.
func (s *Store) Checkpoint(size uint64) (Checkpoint, bool) {
	return read[Checkpoint](s, objCheckpoint(size))
}

// Checkpoints yields the checkpoints that cover at least the given number of audit records,
// smallest first. There can be millions, so it reads them a page at a time, and keeps no database
// iterator open between pages.
func (s *Store) Checkpoints(size uint64) iter.Seq[Checkpoint] {
	return func(yield func(Checkpoint) bool) {
		for from := size; ; {
			page := s.checkpointPage(from)
			if len(page) == 0 {
				return
			}
			for _, c := range page {
				if !yield(c) {
					return
				}
			}
			from = page[len(page)-1].Size + 1
		}
	}
}

func (s *Store) checkpointPage(size uint64) (page []Checkpoint) {
	for _, o := range s.scan(prefixCheckpoint, objCheckpoint(size)) {
		if page = append(page, *o.(*Checkpoint)); len(page) == 256 {
			break
		}
	}
	return page
}

// CheckpointFrom returns the first checkpoint that covers at least the given number of audit
// records.
func (s *Store) CheckpointFrom(size uint64) (Checkpoint, bool) {
	for _, o := range s.scan(prefixCheckpoint, objCheckpoint(size)) {
		return *o.(*Checkpoint), true
	}
	return Checkpoint{}, false
}

// LatestCheckpoint returns the checkpoint that covers the most audit records.
func (s *Store) LatestCheckpoint() (Checkpoint, bool) {
	return s.lastCheckpoint(prefixEnd(prefixCheckpoint))
}

// checkpointUpTo returns the last checkpoint that covers at most the given number of audit records.
func (s *Store) checkpointUpTo(size uint64) (Checkpoint, bool) {
	return s.lastCheckpoint([]byte(objCheckpoint(size + 1)))
}

func (s *Store) lastCheckpoint(below []byte) (Checkpoint, bool) {
	d := s.acquire()
	if d == nil {
		return Checkpoint{}, false
	}
	defer d.Release()
	it, err := db.Pebble(d).NewIter(&pebble.IterOptions{LowerBound: []byte(prefixCheckpoint), UpperBound: below})
	if err != nil {
		s.fatal(err)
	}
	defer it.Close()
	if !it.Last() {
		if err := it.Error(); err != nil {
			s.fatal(err)
		}
		return Checkpoint{}, false
	}
	o, err := decodeObject(string(it.Key()), it.Value())
	if err != nil {
		s.fatal(err)
	}
	return *o.(*Checkpoint), true
}

// SignersAt returns the nodes authorized to sign a checkpoint that covers the given number of audit
// records.
func (s *Store) SignersAt(size uint64) (signers []Signer) {
	for name, o := range s.scan(prefixSigners, "") {
		if name > objSigners(size) {
			break
		}
		signers = o.(*signerSet).Signers
	}
	return signers
}

// SignerChanges returns the sequence numbers of the audit records that changed the set of
// checkpoint signers. The search starts at record number `from`.
func (s *Store) SignerChanges(from uint64) (records []uint64) {
	for name := range s.scan(prefixSigners, objSigners(from+1)) {
		records = append(records, binary.BigEndian.Uint64([]byte(name[len(prefixSigners):]))-1)
	}
	return records
}

// SignerGaps returns the sequence numbers of the audit records at which removing a member broke the
// chain of trust between checkpoints. The search starts at record number `from`. An offline
// verifier must be told to trust these records explicitly. Records of disaster recoveries also need
// explicit trust, but are not returned.
//
// The chain breaks when at most half of the previous checkpoint's signers remain. They are then too
// few to authenticate the removal in a later checkpoint. This happens if one of two members is
// removed, or if several are removed within a second.
func (s *Store) SignerGaps(from uint64) []uint64 {
	recovery, _ := s.Recovery()
	var gaps []uint64
	for _, seq := range s.SignerChanges(from) {
		before := from + 1
		if c, ok := s.checkpointUpTo(seq); ok {
			before = max(before, c.Size)
		}
		if before > seq || slices.ContainsFunc(recovery.Records, func(r uint64) bool {
			return before <= r && r < seq
		}) {
			continue
		}
		signed, now := s.SignersAt(before), s.SignersAt(seq+1)
		left := 0
		for _, node := range signed {
			if slices.ContainsFunc(now, func(n Signer) bool {
				return n.ID == node.ID && bytes.Equal(n.Key, node.Key)
			}) {
				left++
			}
		}
		if left*2 <= len(signed) {
			gaps = append(gaps, seq)
		}
	}
	return gaps
}

// apply stores a checkpoint. If a checkpoint of the same size exists, apply adds the new signatures
// to it. The root hash is checked against the audit tree as it was before the current Raft entry,
// because no node can have signed a newer tree.
func (b *Checkpoint) apply(t *tx) outcome {
	if b.Size == 0 || b.Size > t.s.auditSize || len(b.Root) != tlog.HashSize || len(b.Signatures) == 0 ||
		len(b.Signatures) > 255 || b.Size < marksOf(t).First {
		return reject(CodeInvalid)
	}
	root, err := tlog.TreeHash(int64(b.Size), committedLog(t))
	t.must(err)
	if tlog.Hash(b.Root) != root {
		return reject(CodeInvalid)
	}
	c := *b
	if have := find[Checkpoint](t, objCheckpoint(b.Size)); have != nil {
		if have.Origin != b.Origin || have.Time != b.Time {
			// the stored signatures are for a different Origin or Time, so they cannot be merged
			return reject(CodeConflict)
		}
		c = *have
		c.Signatures = append(slices.Clone(have.Signatures), b.Signatures...)
	}
	// If a node has two signatures, keep the older one. Otherwise a later command could replace a
	// valid signature with an invalid one.
	slices.SortStableFunc(c.Signatures, func(a, b Signature) int { return strings.Compare(a.Node, b.Node) })
	c.Signatures = slices.CompactFunc(c.Signatures, func(a, b Signature) bool { return a.Node == b.Node })
	t.put(objCheckpoint(b.Size), &c)
	t.thinCheckpoints()
	return done()
}

// Most checkpoints older than thinAfter are deleted ("thinned out"). One checkpoint is kept per
// thinPeriod, and one per thinRecords audit records. Later checkpoints still authenticate the same
// records. The only loss is precision in proving when a record first existed.
const (
	thinAfter   = 24 * thinPeriod
	thinPeriod  = 3_600_000 // one hour, in milliseconds
	thinRecords = 1 << 14
	thinAtOnce  = 256 // maximum number of checkpoints examined per command
)

// thinCheckpoints deletes redundant old checkpoints. It keeps the checkpoints just before and after
// each change of signers, because verifiers need them.
func (t *tx) thinCheckpoints() {
	marks, changes := marksOf(t), t.s.trustChanges()
	var c *Checkpoint
	looked := 0
	for _, o := range t.s.scan(prefixCheckpoint, objCheckpoint(marks.Thinned+1)) {
		next := o.(*Checkpoint)
		if c != nil {
			// The age is an absolute difference, because c.Time can be in the future if cluster
			// time was set back.
			if looked == thinAtOnce || max(t.time-c.Time, c.Time-t.time) < thinAfter {
				break
			}
			beside := slices.ContainsFunc(changes, func(seq uint64) bool {
				return marks.Thinned <= seq && seq < next.Size
			})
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

// trustChanges returns the numbers of the audit records that changed the set of checkpoint signers
// or recorded a disaster recovery, in no particular order.
func (s *Store) trustChanges() []uint64 {
	recovery, _ := s.Recovery()
	return append(s.SignerChanges(0), recovery.Records...)
}

// putSigners stores a new set of checkpoint signers, which consists of the approved members. The
// set takes effect with the current command's audit record.
func (t *tx) putSigners() {
	set := new(signerSet)
	for _, m := range all[Member](t, ObjMember("")) {
		if m.Approved {
			set.Signers = append(set.Signers, Signer{ID: m.ID, Key: m.Key})
		}
	}
	t.put(objSigners(t.audit.Size()+1), set)
}

// signersChanged returns the outcome of a command that changed the set of checkpoint signers. The
// audit record names the member.
func signersChanged(c *Cluster, m *Member) outcome {
	out := done()
	out.detail = signerDetail(c, m)
	return out
}

func signerDetail(c *Cluster, m *Member) string {
	return "cluster=" + hex.EncodeToString(c.ID[:]) + " node=" + m.ID +
		" key=" + base64.StdEncoding.EncodeToString(m.Key)
}

// checkSigners checks that the current checkpoint signers are exactly the approved members.
func (v *verifier) checkSigners() {
	var newest string
	for name := range v.objects {
		if strings.HasPrefix(name, prefixSigners) {
			newest = max(newest, name)
		}
	}
	set, _ := v.objects[newest].(*signerSet)
	want := make(map[string]string)
	for name, o := range v.objects {
		if m, ok := o.(*Member); ok && m.Approved {
			want[name] = string(m.Key)
		}
	}
	if set == nil {
		set = new(signerSet)
	}
	if len(set.Signers) != len(want) {
		v.reportf("%d members may sign checkpoints, %d are approved", len(set.Signers), len(want))
	}
	for _, node := range set.Signers {
		if want[ObjMember(node.ID)] != string(node.Key) {
			v.reportf("%s may sign checkpoints and is not an approved member", node.ID)
		}
	}
}
