package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/google/uuid"
	"golang.org/x/mod/sumdb/tlog"
	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// auditService shows and exports the audit log. Each look at the log is in the log as well.
type auditService struct {
	hizov1.UnimplementedAuditServiceServer
	gate   *gate.Gate
	sinks  *sink.Engine
	limits *Limits
	log    *slog.Logger
	ctx    context.Context // ends with the server
	open   places          // of tails and exports
}

const (
	tailBatch    = 256         // records that a Tail sends before it checks the reader's rights again
	searchBudget = 50_000      // records that one Search looks at, or ListGrants for the last use of policies
	tailLook     = time.Second // how often a Tail checks the reader's rights if there are no new records
)

// record describes an audit record to a reader who may see it.
func (s *auditService) record(a *gate.Answer, rec fsm.AuditRecord) *hizov1.AuditRecord {
	leaf := audit.LeafHash(rec.LeafBytes())
	out := &hizov1.AuditRecord{
		Sequence: rec.Seq, TimeUnixMs: rec.Time, Principal: rec.Principal, Action: rec.Action, Resource: rec.Resource,
		Version: rec.Version, Decision: audit.DecisionText(uint8(rec.Decision)), Policies: rec.Policies,
		Outcome: audit.OutcomeText(uint8(rec.Outcome)), Detail: rec.Detail, Count: max(1, rec.Count), LeafHash: leaf[:],
	}
	part, err := a.ReadPrivate(rec)
	if err != nil {
		// Its key is gone, or somebody has changed the record. `hizo audit verify` tells which.
		s.log.Warn("the private part of an audit record can't be decrypted", "sequence", rec.Seq, "error", err)
		out.Claims = map[string]string{"sealed-part": "unreadable"}
		return out
	}
	if part.Addr.IsValid() {
		out.ClientAddress = part.Addr.String()
	}
	out.Reason, out.Claims = part.Reason, part.Claims
	if part.Request != [16]byte{} {
		out.RequestId = uuid.UUID(part.Request).String()
	}
	return out
}

// Tail streams records, and on demand also new ones. It checks the reader's rights again for each batch, after reading its
// records and before sending them.
func (s *auditService) Tail(req *hizov1.TailRequest, stream grpc.ServerStreamingServer[hizov1.AuditRecord]) error {
	if err := s.open.take(); err != nil {
		return err
	}
	defer s.open.leave()
	ctx := stream.Context()
	tail := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditRead)}, Detail: "tail"}
	a, err := s.gate.Do(ctx, tail)
	if err != nil {
		return err
	}
	next, size := req.GetFrom(), a.Store.AuditSize()
	if last := uint64(req.GetLast()); next == 0 && (last > 0 || req.GetFollow()) {
		next = size - min(size, last)
	}
	if first := a.Store.AuditFirst(); next < first {
		if req.GetFrom() > 0 {
			return pruned(a.Store, next, "begin there")
		}
		next = first
	}
	look := time.NewTicker(tailLook)
	defer look.Stop()
	for {
		changed := a.Store.Changed()
		batch := make([]fsm.AuditRecord, 0, tailBatch)
		for rec, err := range a.Store.AuditRecords(next, min(next+tailBatch, a.Store.AuditSize())) {
			if err != nil {
				return err
			}
			batch = append(batch, rec)
		}
		if _, err := s.gate.Recheck(ctx, a, tail); err != nil {
			return err
		}
		for _, rec := range batch {
			if err := stream.Send(s.record(a, rec)); err != nil {
				return err
			}
			next = rec.Seq + 1
		}
		switch {
		case len(batch) == tailBatch:
			continue
		case !req.GetFollow():
			return nil
		}
		select {
		case <-changed:
		case <-look.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-s.ctx.Done():
			return apierror.New(hizov1.ReasonShutdown)
		}
	}
}

// Prove proves that a record is in the log that the newest checkpoint signs.
func (s *auditService) Prove(ctx context.Context, req *hizov1.ProveRequest) (*hizov1.ProveResponse, error) {
	t := gate.OnSystem(policy.AuditProve)
	t.Detail = fmt.Sprintf("record %d", req.GetSequence())
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}}, func(a *gate.Answer) (*hizov1.ProveResponse, error) {
		return s.prove(ctx, a, req)
	})
}

func (s *auditService) prove(ctx context.Context, a *gate.Answer, req *hizov1.ProveRequest) (*hizov1.ProveResponse, error) {
	newest, ok := a.Store.LatestCheckpoint()
	if !ok || newest.Size <= req.GetSequence() {
		return nil, apierror.NotFound("no checkpoint covers record %d yet (%d records are signed): try again in a few seconds", req.GetSequence(), newest.Size)
	}
	leaf, path, err := s.inclusion(ctx, a.Store, req.GetSequence(), newest.Size)
	if err != nil {
		return nil, err
	}
	rec, err := fsm.ParseLeaf(leaf)
	if err != nil {
		return nil, err
	}
	note, err := cluster.NoteOf(a.Store, newest)
	if err != nil {
		return nil, err
	}
	out := &hizov1.ProveResponse{Record: s.record(a, rec), Leaf: leaf, Checkpoint: note}
	for _, h := range path {
		out.Path = append(out.Path, h[:])
	}
	return out, nil
}

// inclusion returns a leaf and its inclusion proof. A pruned leaf comes from the archive, which costs as much as an export.
func (s *auditService) inclusion(ctx context.Context, store *fsm.Store, seq, size uint64) (leaf []byte, path tlog.RecordProof, err error) {
	if leaf, err = store.AuditLeaf(seq); err == nil {
		path, err = store.ProveRecord(seq, size)
	}
	if !errors.Is(err, fsm.ErrPruned) {
		return leaf, path, err
	}
	if err := s.open.take(); err != nil {
		return nil, nil, err
	}
	defer s.open.leave()
	if leaf, path, err = s.sinks.ProveArchived(ctx, seq, size); err != nil {
		return nil, nil, pruned(store, seq, err.Error()+"; `hizo audit verify OBJECT` proves the records of an object offline")
	}
	return leaf, path, nil
}

// LatestCheckpoint returns the newest signed statement of the log.
func (s *auditService) LatestCheckpoint(ctx context.Context, _ *hizov1.CheckpointRequest) (*hizov1.CheckpointResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditVerify)}}, func(a *gate.Answer) (*hizov1.CheckpointResponse, error) {
		newest, ok := a.Store.LatestCheckpoint()
		if !ok {
			return nil, apierror.NotFound("there is no signed checkpoint yet: try again in a few seconds")
		}
		note, err := cluster.NoteOf(a.Store, newest)
		return &hizov1.CheckpointResponse{Checkpoint: note, Size: newest.Size, TimeUnixMs: newest.Time}, err
	})
}
