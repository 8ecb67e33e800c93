package cluster

import (
	"context"
	"fmt"
	"io"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/fsm"
)

// Backup writes the cluster's replicated state to w as a backup file (see package backup). Before
// completing the file, it commits an audit record of the backup, and waits for a signed checkpoint
// that covers the record. It returns *NotLeaderError on a follower. After any error, discard the
// data written to w.
func (n *Node) Backup(ctx context.Context, name, version string, w io.Writer) (fsm.Backup, error) {
	if !n.Leading() {
		return fsm.Backup{}, &NotLeaderError{Leader: n.replica.Leader()}
	}
	term := n.Term()
	cl, deal, err := n.keys.BackupKeys()
	if err != nil {
		return fsm.Backup{}, err
	}
	e, err := n.store.Export(fsm.ExportOptions{Snapshots: n.replica.Snapshots, Pace: backup.Pace(ctx)})
	if err != nil {
		return fsm.Backup{}, err
	}
	defer e.Close()
	root, err := n.store.TreeRoot(e.Records)
	if err != nil {
		return fsm.Backup{}, err
	}
	out, err := backup.NewWriter(w, backup.Header{
		Cluster: fmt.Sprintf("%x", cl.ID), Name: cl.Name, Origin: checkpoint.OriginOf(cl), Created: e.Time,
		Version: version, Development: cl.Development,
		Index: e.At.Index, Term: e.At.Term, Records: e.Records, Root: root[:], Bytes: e.Bytes,
		Threshold: int(deal.Threshold), KeyHolders: int(deal.Count), Deal: cl.KeyHolderDeal,
	}, cl.KeyHolderKey)
	if err != nil {
		return fsm.Backup{}, err
	}
	if _, err := io.Copy(out, e); err != nil {
		return fsm.Backup{}, fmt.Errorf("write the backup: %w", err)
	}
	digest, size, err := out.End()
	if err != nil {
		return fsm.Backup{}, fmt.Errorf("write the backup: %w", err)
	}
	made := fsm.Backup{Name: name, Digest: digest[:], Bytes: size, Index: e.At.Index, Records: e.Records}
	if made.MAC, err = n.keys.BackupMAC(cl, digest[:]); err != nil {
		return fsm.Backup{}, err
	}
	result, err := term.Propose(ctx, &made, fsm.Audit{
		Action: fsm.ActionBackup, Resource: "cluster", Decision: fsm.Allowed,
	})
	if err != nil {
		return fsm.Backup{}, fmt.Errorf("record the backup: %w", err)
	}
	made = result.Value.(fsm.Backup)
	proof, err := n.checkpoints.ProveBackup(ctx, made)
	if err != nil {
		return fsm.Backup{}, err
	}
	return made, out.WriteProof(proof)
}
