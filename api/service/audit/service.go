// Package audit implements AuditService, which searches, tails and exports the audit log, and
// returns inclusion proofs. It also reports who received a secret (who.go) and what a principal
// received (what.go). Every read of the log is itself audited.
package audit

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
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate    *gate.Gate
	Limits  *request.Limits
	Logger  *slog.Logger
	Context context.Context // canceled when the server shuts down
	Sinks   *sink.Engine
}

// Service implements hizov1.AuditServiceServer.
type Service struct {
	hizov1.UnimplementedAuditServiceServer
	gate   *gate.Gate
	sinks  *sink.Engine
	limits *request.Limits
	log    *slog.Logger
	ctx    context.Context // canceled when the server shuts down
	open   request.Slots   // limits concurrent tails and exports
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:   c.Gate,
		limits: c.Limits,
		log:    c.Logger,
		ctx:    c.Context,
		sinks:  c.Sinks,
		open:   request.NewSlots(c.Limits.Tails, c.Limits.Tails, "too many streams of the audit log are open"),
	}
}

const (
	tailBatch           = 256         // number of records that Tail sends between permission checks
	tailRecheckInterval = time.Second // interval of permission checks while there are no new records
)

// recordToProto converts an audit record for an authorized reader, and decrypts the record's
// encrypted part.
func (s *Service) recordToProto(res *gate.Result, rec fsm.AuditRecord) *hizov1.AuditRecord {
	leaf := audit.LeafHash(rec.LeafBytes())
	out := &hizov1.AuditRecord{
		Sequence: rec.Seq, TimeUnixMs: rec.Time, Principal: rec.Principal, Action: rec.Action, Resource: rec.Resource,
		Version: rec.Version, Decision: audit.DecisionText(uint8(rec.Decision)), Policies: rec.Policies,
		Outcome: audit.OutcomeText(uint8(rec.Outcome)), Detail: rec.Detail, Count: max(1, rec.Count), LeafHash: leaf[:],
	}
	part, err := res.ReadPrivate(rec)
	if err != nil {
		// The decryption key is missing, or the record was tampered with. Run `hizo audit verify`
		// to find out which.
		s.log.Warn("the encrypted part of an audit record can't be decrypted", "sequence", rec.Seq, "error", err)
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

// Tail streams existing audit records. If the request's `follow` field is true, it then streams new
// records as they are written. It rechecks the caller's permissions before it sends each batch.
func (s *Service) Tail(req *hizov1.TailRequest, stream grpc.ServerStreamingServer[hizov1.AuditRecord]) error {
	ctx := stream.Context()
	tail := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditRead)}, Detail: "tail"}
	res, err := s.gate.Do(ctx, tail)
	if err != nil {
		return err
	}
	slot, err := s.open.Acquire(ctx, res.Account, 1)
	if err != nil {
		return err
	}
	defer slot.Release()
	next, size := req.GetFrom(), res.Store.AuditSize()
	if last := uint64(req.GetLast()); next == 0 && (last > 0 || req.GetFollow()) {
		next = size - min(size, last)
	}
	if first := res.Store.AuditFirst(); next < first {
		if req.GetFrom() > 0 {
			return prunedError(res.Store, next, "begin there")
		}
		next = first
	}
	look := time.NewTicker(tailRecheckInterval)
	defer look.Stop()
	for {
		changed := res.Store.Changed()
		batch := make([]fsm.AuditRecord, 0, tailBatch)
		for rec, err := range res.Store.AuditRecords(next, min(next+tailBatch, res.Store.AuditSize())) {
			if err != nil {
				return err
			}
			batch = append(batch, rec)
		}
		if _, err := s.gate.Recheck(ctx, res, tail); err != nil {
			return err
		}
		for _, rec := range batch {
			for _, one := range rec.Expand() {
				if err := stream.Send(s.recordToProto(res, one)); err != nil {
					return err
				}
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

// Prove returns an inclusion proof for a record against the newest checkpoint.
func (s *Service) Prove(ctx context.Context, req *hizov1.ProveRequest) (*hizov1.ProveResponse, error) {
	t := gate.OnSystem(policy.AuditProve)
	t.Detail = fmt.Sprintf("record %d", req.GetSequence())
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.ProveResponse, error) {
			return s.prove(ctx, res, req)
		})
}

func (s *Service) prove(
	ctx context.Context, res *gate.Result, req *hizov1.ProveRequest,
) (*hizov1.ProveResponse, error) {
	newest, ok := res.Store.LatestCheckpoint()
	if !ok || newest.Size <= req.GetSequence() {
		return nil, apierror.NotFound("no checkpoint covers record %d yet (%d records are signed): try again in a few seconds", req.GetSequence(), newest.Size)
	}
	leaf, path, err := s.proveInclusion(ctx, res, req.GetSequence(), newest.Size)
	if err != nil {
		return nil, err
	}
	rec, err := fsm.ParseLeaf(leaf)
	if err != nil {
		return nil, err
	}
	note, err := cluster.NoteOf(res.Store, newest)
	if err != nil {
		return nil, err
	}
	out := &hizov1.ProveResponse{Record: s.recordToProto(res, rec), Leaf: leaf, Checkpoint: note}
	for _, h := range path {
		out.Path = append(out.Path, h[:])
	}
	return out, nil
}

// proveInclusion returns an audit record's Merkle tree leaf and its inclusion proof. A pruned
// record is read from the archive, which is expensive.
func (s *Service) proveInclusion(
	ctx context.Context, res *gate.Result, seq, size uint64,
) (leaf []byte, path tlog.RecordProof, err error) {
	store := res.Store
	if leaf, err = store.AuditLeaf(seq); err == nil {
		path, err = store.ProveRecord(seq, size)
	}
	if !errors.Is(err, fsm.ErrPruned) {
		return leaf, path, err
	}
	slot, err := s.open.Acquire(ctx, res.Account, 1)
	if err != nil {
		return nil, nil, err
	}
	defer slot.Release()
	if leaf, path, err = s.sinks.ProveArchived(ctx, seq, size); err != nil {
		return nil, nil, prunedError(store, seq,
			err.Error()+"; `hizo audit verify OBJECT` proves the records of an object offline")
	}
	return leaf, path, nil
}

// LatestCheckpoint returns the newest signed checkpoint of the log.
func (s *Service) LatestCheckpoint(
	ctx context.Context, _ *hizov1.CheckpointRequest,
) (*hizov1.CheckpointResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.AuditVerify)},
	}, func(res *gate.Result) (*hizov1.CheckpointResponse, error) {
		newest, ok := res.Store.LatestCheckpoint()
		if !ok {
			return nil, apierror.NotFound("no checkpoint has been signed yet: try again in a few seconds")
		}
		note, err := cluster.NoteOf(res.Store, newest)
		return &hizov1.CheckpointResponse{Checkpoint: note, Size: newest.Size, TimeUnixMs: newest.Time}, err
	})
}
