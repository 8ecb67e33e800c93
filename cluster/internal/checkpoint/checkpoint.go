// Package checkpoint makes the audit log tamper-evident. The leader collects the members' signatures
// over the root of the log's Merkle tree, and each member signs only checkpoints that extend the last
// one it signed. The package also builds the proofs that link a backup to a checkpoint.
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
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm"
)

// OriginOf names the audit log of a cluster in its checkpoints. A restore from a backup begins another log, because it may hold
// other records under the same numbers. The first record of the new log names the old one.
func OriginOf(cl fsm.Cluster) string {
	if n := len(cl.Restored); n > 0 {
		return fmt.Sprintf("hizo/%x/%x", cl.ID, cl.Restored[n-1].ID)
	}
	return fmt.Sprintf("hizo/%x", cl.ID)
}

// keyHint is how signed notes name a key (C2SP signed-note).
func keyHint(pkix []byte) []byte {
	sum := sha256.Sum256(pkix)
	return sum[:4]
}

// Manager has the members sign the audit log, and proves backups by what they have signed (checkpoints_backup.go). Both
// ends are here: the leader asks, and every member signs.
type Manager struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	requestedSize atomic.Uint64 // number of audit records that somebody waits to have signed

	// The last checkpoint that this node signed. It is stored outside of the state and its snapshots, and before the signature
	// is made. Whoever rolls back the state of this node, or of the leader, gets no signature for another history. A crash
	// between the two leaves a head without a signature, which does no harm.
	mu      sync.Mutex // one signature at a time; guards all below
	head    replica.SealedFile[head]
	checked uint64 // checkpoints up to this size are checked: none has a signature of ours that is newer than head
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

// Sign signs a checkpoint if this node's own audit tree has the same root, and if the checkpoint extends the last one that this
// node signed. The consistency proof for that (RFC 6962, section 2.1.2) is made from this node's own leaves, and checked
// against the stored root.
func (c *Manager) Sign(ctx context.Context, cp fsm.Checkpoint) ([]byte, error) {
	cl, ok := c.store.Cluster()
	if !ok {
		return nil, replica.ErrNotInitialised
	}
	if cp.Origin != OriginOf(cl) || cp.Size == 0 || len(cp.Root) != tlog.HashSize {
		return nil, fmt.Errorf("%w: it belongs to another cluster", replica.ErrCheckpoint)
	}
	if err := c.waitForAuditSize(ctx, cp.Size); err != nil {
		return nil, err
	}
	if d := cp.Time - c.store.Time(); max(d, -d) > fsm.MaxClockStep.Milliseconds() {
		return nil, fmt.Errorf("%w: its time differs too much from cluster time", replica.ErrCheckpoint)
	}
	root, err := c.store.TreeRoot(cp.Size)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(root[:], cp.Root) {
		return nil, fmt.Errorf("%w: this node's audit log has another hash at record %d", replica.ErrCheckpoint, cp.Size)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	last, signed, err := c.head.Load(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the last checkpoint that this node signed: %w", err)
	}
	if err := c.checkHeadRollback(cl, last); err != nil {
		return nil, err
	}
	if signed {
		if err := c.checkConsistency(last, cp); err != nil {
			return nil, err
		}
	}
	if err := c.head.Store(ctx, head{Origin: cp.Origin, Size: cp.Size, Root: cp.Root}); err != nil {
		return nil, err
	}
	signature, err := identity.Sign(c.cfg.Seal.Identity(), cp.NoteText())
	if err != nil {
		return nil, fmt.Errorf("sign the checkpoint: %w", err)
	}
	return signature, nil
}

// checkHeadRollback returns an error if the state holds a signature of this node that is newer than its head file: the file was
// deleted, or replaced by an old copy, and could let another history be signed. Checkpoints from before this node last joined
// do not count, because it had to give up its files to be let in again. They are not read either: there may be years of them.
func (c *Manager) checkHeadRollback(cl fsm.Cluster, last head) error {
	me, ok := c.store.Member(c.cfg.ID)
	if !ok {
		return replica.ErrUnknownMember
	}
	joined, err := c.store.AuditBefore(me.Joined)
	if err != nil {
		return err
	}
	for cp := range c.store.Checkpoints(max(last.Size, c.checked, joined) + 1) {
		i := slices.IndexFunc(cp.Signatures, func(s fsm.Signature) bool { return s.Node == c.cfg.ID })
		if i < 0 || cp.Origin != OriginOf(cl) {
			c.checked = cp.Size
			continue
		}
		if replica.VerifySignature(me, cp.NoteText(), cp.Signatures[i].Signature) != nil {
			continue // the record says that it is ours, and it is not
		}
		return fmt.Errorf("%w: this node signed %d records, and the file %s remembers %d: it was deleted or is an old copy; "+
			"remove this node from the cluster and join it with an empty data directory (one node alone: see docs/running.md)", replica.ErrCheckpoint, cp.Size, c.head.Path, last.Size)
	}
	return nil
}

// checkConsistency returns an error unless a checkpoint extends the last one that this node signed.
func (c *Manager) checkConsistency(last head, cp fsm.Checkpoint) error {
	if last.Origin != cp.Origin {
		return fmt.Errorf("%w: this node has signed checkpoints of another log before, %q", replica.ErrCheckpoint, last.Origin)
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
	proof, err := c.store.ProveTree(last.Size, cp.Size)
	if errors.Is(err, fsm.ErrPruned) {
		return fmt.Errorf("%w: this node last signed %d records, and they were pruned since, so it can't check that the log continues them; "+
			"remove this node from the cluster and join it with an empty data directory", replica.ErrCheckpoint, last.Size)
	}
	if err != nil {
		return err
	}
	if err := tlog.CheckTree(proof, int64(cp.Size), tlog.Hash(cp.Root), int64(last.Size), tlog.Hash(last.Root)); err != nil {
		return fmt.Errorf("%w: it does not continue the last checkpoint that this node signed: %w", replica.ErrCheckpoint, err)
	}
	return nil
}

func (c *Manager) waitForAuditSize(ctx context.Context, size uint64) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for {
		changed := c.store.Changed()
		if c.store.AuditSize() >= size {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%w: this node has not applied %d records yet", replica.ErrCheckpoint, size)
		}
	}
}

// RunLeaderTask has the members sign the audit tree: every Config.CheckpointEvery while it grows, and at once when the signers change,
// so that the old signers vouch for the record that changes them.
//
// A checkpoint needs the signatures of two majorities: of the signers at the last checkpoint, so that an offline verification
// can go on from there, and of the signers at this one.
func (c *Manager) RunLeaderTask(ctx context.Context, t *replica.Term) {
	var last time.Time
	c.replica.Reconcile(ctx, func() error {
		cl, ok := c.store.Cluster()
		if !ok {
			return nil
		}
		size := c.store.AuditSize()
		latest, ok := c.store.LatestCheckpoint()
		if size == 0 || ok && size <= latest.Size {
			return nil
		}
		signers := c.store.SignersAt(size)
		asked := c.requestedSize.Load()
		due := !ok || latest.Size < asked && size >= asked || time.Since(last) >= c.cfg.CheckpointEvery || !sameSigners(latest, signers) && time.Since(last) >= time.Second
		if !due {
			return nil
		}
		last = time.Now()
		root, err := c.store.TreeRoot(size)
		if err != nil {
			return err
		}
		cp := fsm.Checkpoint{Origin: OriginOf(cl), Size: size, Root: root[:], Time: c.store.Time()}
		before := c.store.SignersAt(max(latest.Size, 1)) // the first record names the first signer
		if ok && latest.Origin != cp.Origin {
			before = signers // a restore began another log, in which the signers of the old one have no part
		}
		if cp.Signatures, err = c.CollectSignatures(ctx, cp, before, signers); err != nil {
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

// CollectSignatures asks the signers of the last checkpoint (before) and of this one (now) for their signatures, and checks them. A
// majority of both has to sign. If most signers of the last checkpoint have been removed since, a majority of now is enough: no
// offline verification can pass that gap, and the log still gets signatures.
func (c *Manager) CollectSignatures(ctx context.Context, cp fsm.Checkpoint, before, now []fsm.Signer) ([]fsm.Signature, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	text := cp.NoteText()
	ask := slices.Clone(now)
	left := 0 // signers of before that are still members
	for _, who := range before {
		if m, ok := c.store.Member(who.ID); ok && bytes.Equal(m.Key, who.Key) {
			left++
			if !slices.ContainsFunc(ask, sameSigner(who)) {
				ask = append(ask, who)
			}
		}
	}
	type answer struct {
		signature []byte
		err       error
	}
	answers := replica.MapConcurrently(ask, func(who fsm.Signer) answer {
		m := fsm.Member{ID: who.ID, Key: who.Key}
		signature, err := c.requestSignature(ctx, m, cp)
		if err == nil {
			err = replica.VerifySignature(m, text, signature)
		}
		return answer{signature, err}
	})
	var list []fsm.Signature
	var errs []error
	ofBefore, ofNow := 0, 0
	for i, who := range ask {
		if answers[i].err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", who.ID, answers[i].err))
			continue
		}
		list = append(list, fsm.Signature{Node: who.ID, Signature: answers[i].signature})
		if slices.ContainsFunc(before, sameSigner(who)) {
			ofBefore++
		}
		if slices.ContainsFunc(now, sameSigner(who)) {
			ofNow++
		}
	}
	if ofNow*2 <= len(now) {
		return nil, fmt.Errorf("checkpoint of %d records: only %d of %d members signed: %w", cp.Size, ofNow, len(now), errors.Join(errs...))
	}
	if ofBefore*2 <= len(before) {
		if left*2 > len(before) {
			return nil, fmt.Errorf("checkpoint of %d records: only %d of the %d members at the last checkpoint signed: %w",
				cp.Size, ofBefore, len(before), errors.Join(errs...))
		}
		c.log.Warn("most of those who signed the last checkpoint are members no more: offline verification cannot pass this one from before",
			"records", cp.Size, "signers", len(before), "left", left)
	}
	slices.SortFunc(list, func(a, b fsm.Signature) int { return strings.Compare(a.Node, b.Node) })
	return list, nil
}

func (c *Manager) requestSignature(ctx context.Context, m fsm.Member, cp fsm.Checkpoint) ([]byte, error) {
	if m.ID == c.cfg.ID {
		return c.Sign(ctx, cp)
	}
	reply, err := c.peers.Client(m.ID).SignCheckpoint(ctx, &peerpb.SignCheckpointRequest{
		Origin: cp.Origin, Size: cp.Size, Root: cp.Root, Time: cp.Time,
	})
	if err != nil {
		return nil, replica.FromStatusError(err)
	}
	return reply.Signature, nil
}
