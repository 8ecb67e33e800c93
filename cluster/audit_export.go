package cluster

import (
	"encoding/hex"
	"fmt"
	"io"
	"iter"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/fsm"
)

// Export is a range of the audit log, written in the format of docs/reference/formats.md.
type Export struct {
	From, To uint64 // half-open range [From, To) of audit record numbers
	// WithStart adds a proof that lets the export be verified without the preceding records.
	WithStart bool
	// Signed is an optional callback that runs after each checkpoint is written. Returning false
	// ends the export at that checkpoint.
	Signed func(fsm.Checkpoint) bool
}

// Write writes the export to out. It returns fsm.ErrPruned if part of the range has been pruned.
func (e Export) Write(out io.Writer, store *fsm.Store) error {
	known, err := signersBefore(store, e.From)
	if err != nil {
		return err
	}
	w, proven, err := e.writeHeader(out, store)
	if err != nil {
		return err
	}
	next, stop := iter.Pull(store.Checkpoints(e.From + 1))
	defer stop()
	cp, more := next()
	for rec, err := range store.AuditRecords(e.From, e.To) {
		if err != nil {
			return err
		}
		known.add(&rec)
		if err := w.Leaf(rec.LeafBytes()); err != nil {
			return err
		}
		if !more || cp.Size != rec.Seq+1 {
			continue
		}
		note := proven.Format()
		if cp.Size != proven.Size {
			if note, err = known.formatNote(cp); err != nil {
				return err
			}
		}
		if err := w.Checkpoint(note); err != nil {
			return err
		}
		if e.Signed != nil && !e.Signed(cp) {
			break
		}
		cp, more = next()
	}
	return w.Close()
}

// writeHeader writes the export's header. If e.WithStart is set, the header contains a chain of
// checkpoints, and writeHeader also returns the last checkpoint of that chain.
func (e Export) writeHeader(out io.Writer, store *fsm.Store) (w *audit.Writer, proven audit.Note, err error) {
	trust, err := TrustOf(store)
	if err != nil {
		return nil, proven, err
	}
	if !e.WithStart {
		w, err = audit.NewWriter(out, trust.Cluster, trust.Genesis, e.From)
		return w, proven, err
	}
	cp, ok := store.CheckpointFrom(e.From)
	if !ok {
		return nil, proven, fmt.Errorf("no checkpoint covers record %d: %w", e.From, fsm.ErrOutOfRange)
	}
	var start audit.Start
	var subtrees []int64
	for level := 62; level >= 0; level-- {
		if e.From>>level&1 == 1 {
			subtrees = append(subtrees, tlog.StoredHashIndex(level, int64(e.From>>level)-1))
		}
	}
	if start.Edge, err = store.AuditHashes(nil).ReadHashes(subtrees); err != nil {
		return nil, proven, err
	}
	if start.Chain, err = checkpoint.ChainTo(store, cp); err != nil {
		return nil, proven, err
	}
	if proven, err = audit.NoteOfLink(cp.Origin, start.Chain[len(start.Chain)-1]); err != nil {
		return nil, proven, err
	}
	w, err = audit.NewWriterWithStart(out, trust, e.From, start)
	return w, proven, err
}

// signers maps each node in the audit log, including removed nodes, to its identity keys.
type signers map[string][][]byte

// add records a member's identity key if rec is the audit record of a successful membership change.
func (k signers) add(rec *fsm.AuditRecord) {
	if node, key, ok := audit.ParseMemberRecord(rec.Action, rec.Detail); ok && rec.Outcome == fsm.CodeOK {
		k[node] = append(k[node], key)
	}
}

// formatNote formats a checkpoint as a signed note, omitting signatures whose key is unknown. If a
// node has had several keys, formatNote tries each to find the key that created the signature.
func (k signers) formatNote(c fsm.Checkpoint) (string, error) {
	n := audit.Note{Checkpoint: audit.Checkpoint{Origin: c.Origin, Size: c.Size, Time: c.Time}}
	if copy(n.Root[:], c.Root) != len(n.Root) {
		return "", fmt.Errorf("checkpoint over %d records has a root of %d bytes", c.Size, len(c.Root))
	}
	for _, sig := range c.Signatures {
		for _, key := range k[sig.Node] {
			s := audit.Signature{Node: sig.Node, Key: audit.KeyHint(key), Signature: sig.Signature}
			if audit.CheckSignature(key, n.Text(), s) == nil {
				n.Signatures = append(n.Signatures, s)
				break
			}
		}
	}
	return n.Format(), nil
}

// signersBefore returns the identity keys of all nodes that became members before the audit record
// with sequence number seq. It reads only the records of membership changes.
func signersBefore(store *fsm.Store, seq uint64) (signers, error) {
	k := make(signers)
	for _, change := range store.SignerChanges(0) {
		for rec, err := range store.AuditRecords(change, min(change+1, seq)) {
			if err != nil {
				return nil, err
			}
			k.add(&rec)
		}
	}
	return k, nil
}

// NoteOf formats a checkpoint as a signed note (C2SP signed-note).
func NoteOf(store *fsm.Store, c fsm.Checkpoint) (string, error) {
	known, err := signersBefore(store, c.Size)
	if err != nil {
		return "", err
	}
	return known.formatNote(c)
}

// TrustOf returns the trust anchors for offline verification of the audit log: the hash of the
// first record, and the hashes of restores and similar membership changes (see audit.Trust).
func TrustOf(store *fsm.Store) (audit.Trust, error) { return TrustAt(store, store.AuditSize()) }

// TrustAt is like TrustOf, but for a verification that starts at the audit sequence number `from`.
// That record may be older than the last restore from a backup.
func TrustAt(store *fsm.Store, from uint64) (audit.Trust, error) {
	c, ok := store.Cluster()
	if !ok {
		return audit.Trust{}, ErrNotInitialized
	}
	leaf, err := store.AuditLeaf(0)
	if err != nil {
		return audit.Trust{}, fmt.Errorf("the first audit record: %w", err)
	}
	trust := audit.Trust{Cluster: hex.EncodeToString(c.ID[:]), Genesis: audit.LeafHash(leaf)}
	var records []uint64
	for _, r := range c.Restored {
		records = append(records, r.Record)
	}
	first := uint64(0)
	for _, seq := range records {
		if seq < from {
			first = seq
		}
	}
	recovered, _ := store.Recovery()
	unsigned := slices.Concat(recovered.Records, store.SignerGaps(first))
	records = append(records, unsigned...)
	// A verifier accepts such a record only together with the changes since the previous checkpoint.
	for _, change := range store.SignerChanges(1) {
		cp, signed := store.CheckpointFrom(change + 1)
		precedes := func(seq uint64) bool { return change < seq && (!signed || cp.Size > seq) }
		if slices.ContainsFunc(unsigned, precedes) && !slices.Contains(records, change) {
			records = append(records, change)
		}
	}
	for _, seq := range records {
		if leaf, err = store.AuditLeaf(seq); err != nil {
			return audit.Trust{}, fmt.Errorf("record %d, which a verification has to trust: %w", seq, err)
		}
		trust.Restores = append(trust.Restores, audit.LeafHash(leaf))
	}
	return trust, nil
}
