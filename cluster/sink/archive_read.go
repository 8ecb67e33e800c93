package sink

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/fsm"
)

const (
	// proofLeaves is the number of audit records per Merkle subtree. After records are pruned, the
	// nodes keep only one hash for each such subtree (see fsm.Store.AuditHashes).
	proofLeaves   = 256
	maxExportLine = 4 << 20 // bytes
)

// ProveArchived reads the pruned audit record with sequence number seq from an archive. It returns
// the record with a verified inclusion proof for the Merkle tree of the given size. It works only
// on the leader. The error is safe to show to users. Two calls run at a time, and others wait.
func (e *Engine) ProveArchived(ctx context.Context, seq, size uint64) (leaf []byte, path tlog.RecordProof, err error) {
	select {
	case e.proving <- struct{}{}:
		defer func() { <-e.proving }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	e.mu.Lock()
	workers := slices.Collect(maps.Values(e.workers))
	e.mu.Unlock()
	err = errors.New("no sink in effect has it")
	for _, w := range workers {
		if len(objectsWith(w.term.Store(), w.sink, seq)) > 0 {
			if leaf, path, err = e.proveFrom(ctx, w, seq, size); err == nil {
				break
			}
		}
	}
	return leaf, path, err
}

// proveFrom implements ProveArchived for one archive. It opens the archive through a new Sender,
// because the sink's worker goroutine is using the existing one.
func (e *Engine) proveFrom(ctx context.Context, w *worker, seq, size uint64) ([]byte, tlog.RecordProof, error) {
	credential, err := OpenCredential(ctx, w.term, w.sink)
	if err != nil {
		return nil, nil, err
	}
	defer credential.Wipe()
	sender, err := e.sender(w.sink, credential, w.term)
	if err != nil {
		return nil, nil, redactError(err, credential)
	}
	defer sender.Close()
	a, ok := sender.(*archiver)
	if !ok {
		return nil, nil, fmt.Errorf("sink %s can't be read", w.sink.Name)
	}
	leaf, path, err := a.prove(ctx, seq, size)
	return leaf, path, redactError(err, credential)
}

func (a *archiver) prove(ctx context.Context, seq, size uint64) ([]byte, tlog.RecordProof, error) {
	store := a.term.Store()
	from := seq - seq%proofLeaves
	leaves, err := a.leaves(ctx, from, max(seq+1, min(from+proofLeaves, store.AuditFirst())))
	if err != nil {
		return nil, nil, err
	}
	path, err := tlog.ProveRecord(int64(size), int64(seq), store.AuditHashes(func(_, _ uint64) ([][]byte, error) {
		return leaves, nil
	}))
	if err != nil {
		return nil, nil, err
	}
	root, err := store.TreeRoot(size)
	if err == nil && tlog.CheckRecord(path, int64(size), root, int64(seq), audit.LeafHash(leaves[seq-from])) != nil {
		err = errors.New("the record in the archive was changed")
	}
	return leaves[seq-from], path, err
}

// leaves reads the audit records with sequence numbers in [from, to) from the archive, without
// verifying them. If several archive objects contain a record, it uses the first readable object.
func (a *archiver) leaves(ctx context.Context, from, to uint64) (all [][]byte, err error) {
	for from < to {
		var more [][]byte
		err = fmt.Errorf("sink %s never received record %d", a.sink.Name, from)
		for _, o := range objectsWith(a.term.Store(), a.sink, from) {
			if more, err = a.leavesIn(ctx, o, all, from, min(to, o.To)); err == nil {
				break
			}
			err = fmt.Errorf("%s: %w", o.Name, err)
		}
		if err != nil {
			return nil, err
		}
		all, from = more, from+uint64(len(more)-len(all))
	}
	return all, nil
}

// leavesIn appends the records [from, to) of one object to `leaves`. The archive chooses their size,
// so it fails once all leaves together exceed objectBytes.
func (a *archiver) leavesIn(
	ctx context.Context, o fsm.ArchiveObject, leaves [][]byte, from, to uint64,
) ([][]byte, error) {
	size := 0
	for _, leaf := range leaves {
		size += len(leaf)
	}
	r, err := a.open(ctx, o)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), maxExportLine)
	for seq := o.From; size < objectBytes && lines.Scan(); {
		leaf, ok := audit.LeafOfLine(lines.Bytes())
		if !ok {
			continue
		}
		if seq >= from {
			leaves, size = append(leaves, leaf), size+len(leaf)
		}
		if seq++; seq == to {
			return leaves, nil
		}
	}
	return nil, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}
