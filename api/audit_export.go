package api

import (
	"bytes"
	"fmt"
	"iter"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/audit"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// exportChunk is the size of one message of an export, in bytes. Some messages are a little larger.
const exportChunk = 128 << 10

// signers are the keys of all nodes that the log names, by node. Removed nodes count too.
type signers map[string][][]byte

// add reads a record of membership.
func (k signers) add(rec *fsm.AuditRecord) {
	if node, key, ok := audit.Member(rec.Action, rec.Detail); ok && rec.Outcome == fsm.CodeOK {
		k[node] = append(k[node], key)
	}
}

// note writes a checkpoint with the signatures whose keys are known. If a node had several keys, the note names the key that has
// signed.
func (k signers) note(c fsm.Checkpoint) (string, error) {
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

// signersBefore reads the records of membership below seq, and no others.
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

// chunks makes messages of an export's bytes.
type chunks struct {
	buf  bytes.Buffer
	send func([]byte) error
}

func (c *chunks) Write(p []byte) (int, error) {
	c.buf.Write(p)
	if c.buf.Len() < exportChunk {
		return len(p), nil
	}
	return len(p), c.flush()
}

func (c *chunks) flush() error {
	if c.buf.Len() == 0 {
		return nil
	}
	defer c.buf.Reset()
	return c.send(bytes.Clone(c.buf.Bytes()))
}

// Export streams an export (docs/audit-format.md). The private parts of the records stay encrypted.
func (s *auditService) Export(req *hizov1.ExportRequest, stream grpc.ServerStreamingServer[hizov1.ExportChunk]) error {
	if err := s.open.take(); err != nil {
		return err
	}
	defer s.open.leave()
	export := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditExport)}}
	a, err := s.gate.Do(stream.Context(), export)
	if err != nil {
		return err
	}
	from, to := req.GetFrom(), req.GetTo()
	if to == 0 {
		newest, ok := a.Store.LatestCheckpoint()
		if !ok {
			return apierror.NotFound("there is no signed checkpoint yet: try again in a few seconds, or name an end with --to")
		}
		to = newest.Size
	}
	if from > to && req.GetTo() == 0 {
		return apierror.Invalid("from", "the newest checkpoint covers %d records, and record %d is asked for: if a checkpoint over more was seen, this log was rolled back, as by a restore from a backup", to, from)
	}
	if size := a.Store.AuditSize(); to > size || from > to {
		return apierror.Invalid("to", "the log has %d records: --from and --to can't be higher", size)
	}
	trust, err := TrustOf(a.Store)
	if err != nil {
		return err
	}
	known, err := signersBefore(a.Store, from)
	if err != nil {
		return err
	}
	out := &chunks{send: func(b []byte) error {
		if _, err := s.gate.Recheck(stream.Context(), a, export); err != nil {
			return err
		}
		return stream.Send(&hizov1.ExportChunk{Data: b})
	}}
	w, err := audit.NewWriter(out, trust.Cluster, trust.Genesis, from)
	if err != nil {
		return err
	}
	next, stop := iter.Pull(a.Store.Checkpoints(from + 1))
	defer stop()
	cp, more := next()
	for rec, err := range a.Store.AuditRecords(from, to) {
		if err != nil {
			return err
		}
		known.add(&rec)
		if err := w.Leaf(rec.LeafBytes()); err != nil {
			return err
		}
		for ; more && cp.Size <= rec.Seq+1; cp, more = next() {
			if cp.Size == rec.Seq+1 {
				note, err := known.note(cp)
				if err != nil {
					return err
				}
				if err := w.Checkpoint(note); err != nil {
					return err
				}
			}
		}
	}
	if err := w.Close(); err != nil {
		return err
	}
	return out.flush()
}

// noteOf writes a checkpoint.
func noteOf(store *fsm.Store, c fsm.Checkpoint) (string, error) {
	known, err := signersBefore(store, c.Size)
	if err != nil {
		return "", err
	}
	return known.note(c)
}

// TrustOf returns what an offline verification of the audit log has to trust: the first record, and the records of events after
// which no majority of the earlier members could sign. Such events are restores, recoveries, and some removals of members.
func TrustOf(store *fsm.Store) (audit.Trust, error) {
	c, ok := store.Cluster()
	if !ok {
		return audit.Trust{}, cluster.ErrNotInitialised
	}
	leaf, err := store.AuditLeaf(0)
	if err != nil {
		return audit.Trust{}, fmt.Errorf("the first audit record: %w", err)
	}
	trust := audit.Trust{Cluster: inject.ClusterText(c.ID), Genesis: audit.LeafHash(leaf)}
	var records []uint64
	for _, r := range c.Restored {
		records = append(records, r.Record)
	}
	first := uint64(0)
	if len(records) > 0 {
		first = records[len(records)-1]
	}
	recovery, _ := store.Recovery()
	records = append(append(records, recovery.Records...), store.SignerGaps(first)...)
	for _, seq := range records {
		if leaf, err = store.AuditLeaf(seq); err != nil {
			return audit.Trust{}, fmt.Errorf("record %d, which a verification has to trust: %w", seq, err)
		}
		trust.Restores = append(trust.Restores, audit.LeafHash(leaf))
	}
	return trust, nil
}
