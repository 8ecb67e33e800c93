package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// backupTimeout is how long a backup waits for a signed checkpoint.
const backupTimeout = 30 * time.Second

// ErrBackupUnsigned means that no checkpoint covered the backup's audit record in time.
var ErrBackupUnsigned = errors.New("no majority of the members signed a checkpoint over the record of the backup in time, and without that nobody could verify it")

// ProveBackup waits for the first checkpoint that covers a backup's audit record. It returns the
// proof that lets an offline verifier check the backup against that checkpoint.
func (cm *Manager) ProveBackup(ctx context.Context, made fsm.Backup) (backup.Proof, error) {
	p := backup.Proof{MAC: made.MAC}
	last, err := cm.waitForCheckpoint(ctx, made.Seq)
	if err != nil {
		return p, err
	}
	if p.Record, err = cm.store.AuditLeaf(made.Seq); err != nil {
		return p, err
	}
	path, err := cm.store.ProveRecord(made.Seq, last.Size)
	if err != nil {
		return p, err
	}
	prefix, err := cm.store.ProveTree(made.Records, last.Size)
	if err != nil {
		return p, err
	}
	p.Path, p.Prefix = hashesToBytes(path), hashesToBytes(prefix)
	p.Chain, err = ChainTo(cm.store, last)
	return p, err
}

// waitForCheckpoint returns the first checkpoint that covers the audit record with sequence number
// seq. It asks the checkpoint task to create that checkpoint without waiting for its next interval.
func (cm *Manager) waitForCheckpoint(ctx context.Context, seq uint64) (fsm.Checkpoint, error) {
	ctx, cancel := context.WithTimeout(ctx, backupTimeout)
	defer cancel()
	for want := cm.requestedSize.Load(); want <= seq &&
		!cm.requestedSize.CompareAndSwap(want, seq+1); want = cm.requestedSize.Load() {
	}
	for {
		changed := cm.store.Changed()
		if cp, ok := cm.store.CheckpointFrom(seq + 1); ok {
			return cp, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fsm.Checkpoint{}, fmt.Errorf("record %d: %w (%w)", seq, ErrBackupUnsigned, context.Cause(ctx))
		}
	}
}

// ChainTo returns the chain of checkpoints that an offline verifier follows to reach the given
// checkpoint. The chain starts at the first audit record, or at the last restore from a backup. It
// has one link for each change of the signers. A link holds a checkpoint and the audit records of
// the change.
func ChainTo(store *fsm.Store, to fsm.Checkpoint) ([]backup.Link, error) {
	cl, _ := store.Cluster()
	first := uint64(0)
	for _, r := range cl.Restored {
		if r.Record < to.Size {
			first = r.Record
		}
	}
	var links []backup.Link
	changes := store.SignerChanges(first)
	// Include the audit records of recoveries from quorum loss, because a recovery also changes the
	// signers. After a recovery, only the surviving members sign, even before the lost members are
	// removed.
	if r, ok := store.Recovery(); ok {
		for _, seq := range r.Records {
			if seq >= first {
				changes = append(changes, seq)
			}
		}
		slices.Sort(changes)
		changes = slices.Compact(changes)
	}
	for before := uint64(0); before < to.Size; {
		cp := to
		if len(changes) > 0 && changes[0] < to.Size {
			found, ok := store.CheckpointFrom(changes[0] + 1)
			if !ok {
				return nil, fmt.Errorf("no checkpoint covers record %d, a change of members", changes[0])
			}
			cp = found
		}
		link := backup.Link{Size: cp.Size, Root: cp.Root, Time: cp.Time}
		if before > 0 {
			proof, err := store.ProveTree(before, cp.Size)
			if err != nil {
				return nil, err
			}
			link.Extends = hashesToBytes(proof)
		}
		for len(changes) > 0 && changes[0] < cp.Size {
			leaf, err := proveLeaf(store, changes[0], cp.Size)
			if err != nil {
				return nil, err
			}
			link.Members, changes = append(link.Members, leaf), changes[1:]
		}
		link.Signatures = signaturesOf(store, cp, before)
		links, before = append(links, link), cp.Size
	}
	return links, nil
}

func proveLeaf(store *fsm.Store, seq, size uint64) (backup.Leaf, error) {
	leaf, err := store.AuditLeaf(seq)
	if err != nil {
		return backup.Leaf{}, err
	}
	path, err := store.ProveRecord(seq, size)
	return backup.Leaf{Leaf: leaf, Seq: seq, Path: hashesToBytes(path)}, err
}

// signaturesOf returns the signatures of checkpoint cp, each with a short hash of the signer's key.
// It looks up the signers among the members at the time of cp and of the previous checkpoint.
// `before` is the audit log size at the previous checkpoint.
func signaturesOf(store *fsm.Store, cp fsm.Checkpoint, before uint64) []backup.Signature {
	who := append(slices.Clone(store.SignersAt(cp.Size)), store.SignersAt(max(before, 1))...)
	text := cp.NoteText()
	var out []backup.Signature
	for _, s := range cp.Signatures {
		for _, signer := range who {
			if signer.ID == s.Node &&
				replica.VerifySignature(fsm.Member{ID: s.Node, Key: signer.Key}, text, s.Signature) == nil {
				out = append(out, backup.Signature{Node: s.Node, Key: keyHint(signer.Key), Signature: s.Signature})
				break
			}
		}
	}
	return out
}

func hashesToBytes[T ~[]tlog.Hash](proof T) [][]byte {
	out := make([][]byte, len(proof))
	for i, h := range proof {
		out[i] = h[:]
	}
	return out
}
