package api

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/audit"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// auditService shows and exports the audit log. Each look at the log is in the log as well.
type auditService struct {
	hizov1.UnimplementedAuditServiceServer
	gate   *gate.Gate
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

// Search returns the records that match, newest first. One call looks at a limited number of records. The answer says where the
// next call goes on. All pages of a question share the audit record of the first.
func (s *auditService) Search(ctx context.Context, req *hizov1.SearchRequest) (*hizov1.SearchResponse, error) {
	limit, err := s.limits.page(req.GetLimit())
	if err != nil {
		return nil, err
	}
	for _, text := range []string{req.GetPrincipal(), req.GetResource(), req.GetAction(), req.GetDecision(), req.GetClaim()} {
		if len(text) > name.MaxVault+1+name.MaxPath {
			return nil, apierror.Invalid("filter", "no record has so long a text")
		}
	}
	search := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditRead)}, Detail: "search"}
	question := proto.CloneOf(req)
	question.Limit, question.Continuation = 0, nil
	a, err := s.gate.Continue(ctx, *search, question, req.GetContinuation())
	if err != nil {
		return nil, err
	}
	out, err := s.searchPage(a, question, limit)
	if err != nil {
		return nil, err
	}
	if question.Before = out.GetNextBefore(); question.GetBefore() != 0 {
		if out.Continuation, err = a.Continuation(question); err != nil {
			return nil, err
		}
	}
	if req.GetAction() != "" && out.GetNextBefore() == 0 {
		if known := recordedActions(); !slices.Contains(known, req.GetAction()) {
			out.KnownActions = known
		}
	}
	if _, err := s.gate.Recheck(ctx, a, search); err != nil {
		return nil, err
	}
	return out, nil
}

// recordedActions are the actions of policies, and those that no policy decides. The list only serves to point out mistyped
// words: a search finds the records of an action that is missing here too.
func recordedActions() []string {
	all := strings.Fields(`access.approve access.enrol approve authenticate authorise backup backup.drop clock.jump cluster.clean-up
		cluster.unseal genesis join keys.retire lease.admin lease.drop level.raise login operators.commit recover remove restore
		root.rotate rotation.apply rotation.fail rotation.give-up rotation.grace rotation.promote rotation.retire rotation.stage
		rotation.verify share.release unseal`)
	for _, a := range policy.Actions() {
		all = append(all, string(a))
	}
	return all
}

// searchPage reads records of the time in question, until the page is full or searchBudget is used up.
func (s *auditService) searchPage(a *gate.Answer, req *hizov1.SearchRequest, limit int) (*hizov1.SearchResponse, error) {
	spans, err := a.Store.AuditSpans(req.GetSinceUnixMs(), req.GetUntilUnixMs())
	if err != nil {
		return nil, err
	}
	out, budget, page := &hizov1.SearchResponse{}, searchBudget, s.limits.room(limit)
	for _, span := range spans {
		if before := req.GetBefore(); before > 0 {
			span.To = min(span.To, before)
		}
		for rec, err := range a.Store.AuditRecordsBackward(span.From, span.To) {
			if err != nil {
				return nil, err
			}
			if matches(req, &rec) && hasClaim(a, rec, req.GetClaim()) {
				shown := s.record(a, rec)
				if !page.take(proto.Size(shown)) {
					out.NextBefore = rec.Seq + 1
					return out, nil
				}
				out.Records = append(out.Records, shown)
			}
			if budget--; budget == 0 || len(out.Records) == limit {
				out.NextBefore = rec.Seq
				return out, nil
			}
		}
	}
	return out, nil
}

// hasClaim reports whether a record shows a claim, given as NAME=VALUE. Every record has the claim "".
func hasClaim(a *gate.Answer, rec fsm.AuditRecord, claim string) bool {
	if claim == "" {
		return true
	}
	key, want, _ := strings.Cut(claim, "=")
	part, err := a.ReadPrivate(rec)
	have, ok := part.Claims["claim."+key]
	return err == nil && ok && have == want
}

func matches(req *hizov1.SearchRequest, rec *fsm.AuditRecord) bool {
	is := func(want, have string) bool { return want == "" || want == have }
	resource := is(req.GetResource(), rec.Resource)
	if strings.HasSuffix(req.GetResource(), "/") {
		resource = strings.HasPrefix(rec.Resource, req.GetResource())
	}
	until := req.GetUntilUnixMs()
	return resource && is(req.GetAsPipeline(), gate.ActedAs(rec.Detail)) && is(req.GetPrincipal(), rec.Principal) && is(req.GetAction(), rec.Action) &&
		is(req.GetDecision(), audit.DecisionText(uint8(rec.Decision))) && rec.Time >= req.GetSinceUnixMs() && (until == 0 || rec.Time < until)
}

// Prove proves that a record is in the log that the newest checkpoint signs.
func (s *auditService) Prove(ctx context.Context, req *hizov1.ProveRequest) (*hizov1.ProveResponse, error) {
	t := gate.OnSystem(policy.AuditProve)
	t.Detail = fmt.Sprintf("record %d", req.GetSequence())
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}}, func(a *gate.Answer) (*hizov1.ProveResponse, error) {
		return s.prove(a, req)
	})
}

func (s *auditService) prove(a *gate.Answer, req *hizov1.ProveRequest) (*hizov1.ProveResponse, error) {
	newest, ok := a.Store.LatestCheckpoint()
	if !ok || newest.Size <= req.GetSequence() {
		return nil, apierror.NotFound("no checkpoint covers record %d yet (%d records are signed): try again in a few seconds", req.GetSequence(), newest.Size)
	}
	leaf, err := a.Store.AuditLeaf(req.GetSequence())
	if err != nil {
		return nil, err
	}
	rec, err := fsm.ParseLeaf(leaf)
	if err != nil {
		return nil, err
	}
	path, err := a.Store.ProveRecord(req.GetSequence(), newest.Size)
	if err != nil {
		return nil, err
	}
	note, err := noteOf(a.Store, newest)
	if err != nil {
		return nil, err
	}
	out := &hizov1.ProveResponse{Record: s.record(a, rec), Leaf: leaf, Checkpoint: note}
	for _, h := range path {
		out.Path = append(out.Path, h[:])
	}
	return out, nil
}

// LatestCheckpoint returns the newest signed statement of the log.
func (s *auditService) LatestCheckpoint(ctx context.Context, _ *hizov1.CheckpointRequest) (*hizov1.CheckpointResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.AuditVerify)}}, func(a *gate.Answer) (*hizov1.CheckpointResponse, error) {
		newest, ok := a.Store.LatestCheckpoint()
		if !ok {
			return nil, apierror.NotFound("there is no signed checkpoint yet: try again in a few seconds")
		}
		note, err := noteOf(a.Store, newest)
		return &hizov1.CheckpointResponse{Checkpoint: note, Size: newest.Size, TimeUnixMs: newest.Time}, err
	})
}
