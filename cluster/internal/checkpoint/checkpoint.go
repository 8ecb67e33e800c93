// Package checkpoint makes the audit log tamper-evident. The leader collects the members'
// signatures over the root of the log's Merkle tree, and each member signs only checkpoints that
// extend the last one it signed. The package also builds the proofs that link a backup to a
// checkpoint.
package checkpoint

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// OriginOf returns the name of a cluster's audit log, as it appears in checkpoints. A restore from
// a backup starts a log with a new name, because the restored cluster may reuse sequence numbers
// for different records. The first record of the new log names the old log.
func OriginOf(cl fsm.Cluster) string {
	if n := len(cl.Restored); n > 0 {
		return fmt.Sprintf("hizo/%x/%x", cl.ID, cl.Restored[n-1].ID)
	}
	return fmt.Sprintf("hizo/%x", cl.ID)
}

// keyHint returns the key ID used in signed notes (C2SP signed-note).
func keyHint(pkix []byte) []byte {
	sum := sha256.Sum256(pkix)
	return sum[:4]
}

// Manager collects checkpoint signatures on the leader, and signs checkpoints on every member.
type Manager struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	requestedSize atomic.Uint64 // audit log size that a waiting backup needs the next checkpoint to cover

	// head is the last checkpoint that this node signed. It is stored in its own file, so that an
	// attacker who rolls back the replicated state cannot make this node sign a conflicting
	// history. The file is written before the checkpoint is signed.
	mu      limit.Mutex // serializes signing; guards the fields below
	head    replica.SealedFile[head]
	checked uint64 // audit log size up to which checkHeadRollback has already checked the checkpoints
}

// NewManager returns the checkpoint manager of a replica.
func NewManager(r *replica.Replica) *Manager {
	return &Manager{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store, peers: r.Peers,
		head: replica.NewSealedFile[head](r, replica.HeadFile, replica.HeadLabel),
	}
}

type head struct {
	Origin string
	Size   uint64
	Root   []byte
}

// Sign signs a checkpoint after two checks. The checkpoint's root hash must match this node's audit
// log, and the checkpoint must extend the last checkpoint that this node signed. If a check fails,
// the error wraps replica.ErrCheckpoint. For the second check, Sign builds a consistency proof (RFC
// 6962, section 2.1.2) from this node's own records.
func (cm *Manager) Sign(ctx context.Context, cp fsm.Checkpoint) ([]byte, error) {
	cl, ok := cm.store.Cluster()
	if !ok {
		return nil, replica.ErrNotInitialized
	}
	if cp.Origin != OriginOf(cl) || cp.Size == 0 || len(cp.Root) != tlog.HashSize {
		return nil, fmt.Errorf("%w: it belongs to another cluster", replica.ErrCheckpoint)
	}
	if !cm.replica.AwaitState(ctx, 2*time.Second, func() bool { return cm.store.AuditSize() >= cp.Size }) {
		return nil, fmt.Errorf("%w: this node has not applied %d records yet", replica.ErrCheckpoint, cp.Size)
	}
	if d := cp.Time - cm.store.Time(); max(d, -d) > fsm.MaxClockStep.Milliseconds() {
		return nil, fmt.Errorf("%w: its time differs too much from cluster time", replica.ErrCheckpoint)
	}
	root, err := cm.store.TreeRoot(cp.Size)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(root[:], cp.Root) {
		return nil, fmt.Errorf("%w: this node's audit log has another hash at record %d", replica.ErrCheckpoint,
			cp.Size)
	}
	if err := cm.mu.LockContext(ctx); err != nil {
		return nil, err
	}
	defer cm.mu.Unlock()
	last, signed, err := cm.head.Load(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the last checkpoint that this node signed: %w", err)
	}
	if err := cm.checkHeadRollback(cl, last); err != nil {
		return nil, err
	}
	if signed {
		if err := cm.checkConsistency(last, cp); err != nil {
			return nil, err
		}
	}
	if err := cm.head.Store(ctx, head{Origin: cp.Origin, Size: cp.Size, Root: cp.Root}); err != nil {
		return nil, err
	}
	signature, err := identity.Sign(cm.replica.Signer.WithContext(ctx), cp.NoteText())
	if err != nil {
		return nil, fmt.Errorf("sign the checkpoint: %w", err)
	}
	return signature, nil
}

// checkHeadRollback detects whether the head file, which stores the last checkpoint that this node
// signed, was deleted or replaced by an old copy. It returns an error if the replicated state
// contains a newer checkpoint with this node's signature.
//
// Checkpoints from before the node last joined are skipped, because a node joins with an empty data
// directory and so without a head file.
func (cm *Manager) checkHeadRollback(cl fsm.Cluster, last head) error {
	me, ok := cm.store.Member(cm.cfg.ID)
	if !ok {
		return replica.ErrUnknownMember
	}
	joined, err := cm.store.AuditBefore(me.Joined)
	if err != nil {
		return err
	}
	for cp := range cm.store.Checkpoints(max(last.Size, cm.checked, joined) + 1) {
		i := slices.IndexFunc(cp.Signatures, func(s fsm.Signature) bool { return s.Node == cm.cfg.ID })
		if i < 0 || cp.Origin != OriginOf(cl) {
			cm.checked = cp.Size
			continue
		}
		if replica.VerifySignature(me, cp.NoteText(), cp.Signatures[i].Signature) != nil {
			continue // an invalid signature does not prove that this node signed the checkpoint
		}
		return fmt.Errorf("%w: this node signed %d records, and the file %s remembers %d: it was deleted or is an old copy; "+
			"remove this node from the cluster and join it with an empty data directory (one node alone: see docs/operate/disaster-recovery.md)", replica.ErrCheckpoint, cp.Size, cm.head.Path, last.Size)
	}
	return nil
}

// checkConsistency checks that cp extends `last`, the last checkpoint that this node signed.
func (cm *Manager) checkConsistency(last head, cp fsm.Checkpoint) error {
	if last.Origin != cp.Origin {
		return fmt.Errorf("%w: this node has signed checkpoints of another log before, %q",
			replica.ErrCheckpoint, last.Origin)
	}
	if cp.Size < last.Size {
		return fmt.Errorf("%w: it has %d records, this node has signed %d", replica.ErrCheckpoint, cp.Size, last.Size)
	}
	if cp.Size == last.Size {
		if !bytes.Equal(cp.Root, last.Root) {
			return fmt.Errorf("%w: this node has signed another hash at record %d", replica.ErrCheckpoint, cp.Size)
		}
		return nil
	}
	proof, err := cm.store.ProveTree(last.Size, cp.Size)
	if errors.Is(err, fsm.ErrPruned) {
		return fmt.Errorf("%w: this node last signed %d records, and they were pruned since, so it can't check that the log continues them; "+
			"remove this node from the cluster and join it with an empty data directory", replica.ErrCheckpoint,
			last.Size)
	}
	if err != nil {
		return err
	}
	if err := tlog.CheckTree(proof, int64(cp.Size), tlog.Hash(cp.Root), int64(last.Size),
		tlog.Hash(last.Root)); err != nil {
		return fmt.Errorf("%w: it does not continue the last checkpoint that this node signed: %w",
			replica.ErrCheckpoint, err)
	}
	return nil
}

// RunLeaderTask creates a checkpoint every Config.CheckpointEvery while the audit log grows. It
// also creates one immediately when the signers change, so that the old signers sign the record of
// the change.
//
// A checkpoint must be signed by a majority of the current signers, and by a majority of the
// previous checkpoint's signers. An offline verifier that trusts the previous signers can then
// trust the new checkpoint.
func (cm *Manager) RunLeaderTask(ctx context.Context, t *replica.Term) {
	var last time.Time
	cm.replica.Reconcile(ctx, func() error {
		cl, ok := cm.store.Cluster()
		if !ok {
			return nil
		}
		size := cm.store.AuditSize()
		latest, ok := cm.store.LatestCheckpoint()
		if size == 0 || ok && size <= latest.Size {
			return nil
		}
		signers := cm.store.SignersAt(size)
		asked := cm.requestedSize.Load()
		due := !ok || latest.Size < asked && size >= asked || time.Since(last) >= cm.cfg.CheckpointEvery ||
			!sameSigners(latest, signers) && time.Since(last) >= time.Second
		if !due {
			return nil
		}
		last = time.Now()
		root, err := cm.store.TreeRoot(size)
		if err != nil {
			return err
		}
		cp := fsm.Checkpoint{Origin: OriginOf(cl), Size: size, Root: root[:], Time: cm.store.Time()}
		before := cm.store.SignersAt(max(latest.Size, 1)) // the first audit record names the initial signer
		if ok && latest.Origin != cp.Origin {
			// a restore from a backup started a new log, so the earlier members do not have to sign
			before = signers
		}
		if cp.Signatures, err = cm.CollectSignatures(ctx, cp, before, signers); err != nil {
			return err
		}
		_, err = t.Propose(ctx, &cp)
		return err
	})
}

func sameSigners(cp fsm.Checkpoint, signers []fsm.Signer) bool {
	for _, who := range signers {
		if !slices.ContainsFunc(cp.Signatures, func(s fsm.Signature) bool { return s.Node == who.ID }) {
			return false
		}
	}
	return len(cp.Signatures) == len(signers)
}

func sameSigner(a fsm.Signer) func(fsm.Signer) bool {
	return func(b fsm.Signer) bool { return a.ID == b.ID && bytes.Equal(a.Key, b.Key) }
}

// CollectSignatures requests and verifies checkpoint signatures from two sets of members. `before`
// holds the signers of the last checkpoint, and `now` holds the current signers. A majority of each
// set must sign.
//
// If most of the previous signers have been removed, a majority of the current signers is enough.
// To accept such a checkpoint, an offline verifier needs an updated list of trusted signers.
func (cm *Manager) CollectSignatures(
	ctx context.Context, cp fsm.Checkpoint, before, now []fsm.Signer,
) ([]fsm.Signature, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	text := cp.NoteText()
	ask := slices.Clone(now)
	left := 0 // number of previous signers that are still members
	for _, who := range before {
		if m, ok := cm.store.Member(who.ID); ok && bytes.Equal(m.Key, who.Key) {
			left++
			if !slices.ContainsFunc(ask, sameSigner(who)) {
				ask = append(ask, who)
			}
		}
	}
	type response struct {
		signature []byte
		err       error
	}
	results := replica.MapConcurrently(ask, func(who fsm.Signer) response {
		m := fsm.Member{ID: who.ID, Key: who.Key}
		signature, err := cm.requestSignature(ctx, m, cp)
		if err == nil {
			err = replica.VerifySignature(m, text, signature)
		}
		return response{signature, err}
	})
	var list []fsm.Signature
	var errs []error
	ofBefore, ofNow := 0, 0
	for i, who := range ask {
		if results[i].err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", who.ID, results[i].err))
			continue
		}
		list = append(list, fsm.Signature{Node: who.ID, Signature: results[i].signature})
		if slices.ContainsFunc(before, sameSigner(who)) {
			ofBefore++
		}
		if slices.ContainsFunc(now, sameSigner(who)) {
			ofNow++
		}
	}
	if ofNow*2 <= len(now) {
		return nil, fmt.Errorf("checkpoint of %d records: only %d of %d members signed: %w", cp.Size, ofNow, len(now),
			errors.Join(errs...))
	}
	if ofBefore*2 <= len(before) {
		if left*2 > len(before) {
			return nil, fmt.Errorf("checkpoint of %d records: only %d of the %d members at the last checkpoint signed: %w",
				cp.Size, ofBefore, len(before), errors.Join(errs...))
		}
		cm.log.Warn("most of those who signed the last checkpoint are members no more: offline verification cannot pass this one from before",
			"records", cp.Size, "signers", len(before), "left", left)
	}
	slices.SortFunc(list, func(a, b fsm.Signature) int { return strings.Compare(a.Node, b.Node) })
	return list, nil
}

func (cm *Manager) requestSignature(ctx context.Context, m fsm.Member, cp fsm.Checkpoint) ([]byte, error) {
	if m.ID == cm.cfg.ID {
		return cm.Sign(ctx, cp)
	}
	reply, err := cm.peers.Client(m.ID).SignCheckpoint(ctx, &peerpb.SignCheckpointRequest{
		Origin: cp.Origin, Size: cp.Size, Root: cp.Root, Time: cp.Time,
	})
	if err != nil {
		return nil, replica.FromStatusError(err)
	}
	return reply.Signature, nil
}
