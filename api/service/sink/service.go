// Package sink implements SinkService, which configures the sinks that receive the audit log, and
// how long the nodes retain the log. Package cluster/sink delivers the records.
package sink

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Engine *sink.Engine
	Probes request.Slots // limits the calls that contact another server on demand
}

// Service implements hizov1.SinkServiceServer.
type Service struct {
	hizov1.UnimplementedSinkServiceServer
	gate   *gate.Gate
	engine *sink.Engine
	probes request.Slots
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, engine: c.Engine, probes: c.Probes}
}

const (
	maxSinkOptions = 32
	// maxSinkBytes limits the total size of a sink's options. The sink's credential has a separate
	// limit of the same size.
	maxSinkBytes   = 16 << 10
	maxKeepSeconds = 100 * 365 * 86400 // maximum retention and object lock duration
)

func onSink(action policy.Action, sinkName string) (gate.Subject, error) {
	_, err := name.Sink(sinkName)
	t := gate.OnSystem(action)
	t.Name = fsm.ObjSink(sinkName)
	return t, err
}

func noSink(sinkName string) error {
	return apierror.NotFound("no sink %s is in effect: see `hizo audit sink list`", sinkName)
}

// validateSink validates the sink in a request and converts it. Call it only after authorization,
// because its errors reveal this node's configuration.
func (s *Service) validateSink(in *hizov1.Sink, credential secret.Bytes) (fsm.Sink, error) {
	out := fsm.Sink{
		Name: in.GetName(), Kind: in.GetKind(), Options: fsm.NewTargetOptions(in.GetOptions()),
		Private: in.GetPrivate(),
		Archive: in.GetArchive(), LockFor: in.GetLockForSeconds() * 1000, From: in.GetFrom(),
	}
	switch {
	case len(out.Options) > maxSinkOptions || out.Options.Size() > maxSinkBytes:
		return out, apierror.Invalid("options", "a sink has at most %d options of %d bytes together",
			maxSinkOptions, maxSinkBytes)
	case len(credential.Reveal()) > maxSinkBytes:
		return out, apierror.Invalid("credential", "a credential has at most %d bytes", maxSinkBytes)
	case in.GetLockForSeconds() < 0 || in.GetLockForSeconds() > maxKeepSeconds:
		return out, apierror.Invalid("lock_for_seconds", "a lock lasts 100 years at most")
	case out.Archive && out.From != 0:
		return out, apierror.Invalid("from", "an archive gets all records: leave --from out")
	}
	if err := s.engine.Check(out, credential); err != nil {
		return out, apierror.Invalid("sink", "%v", err)
	}
	return out, nil
}

// TestSink tests a sink configuration by sending one audit record, the record of this call. No
// other records are disclosed, so the call needs no confirmation by a second user.
func (s *Service) TestSink(ctx context.Context, req *hizov1.TestSinkRequest) (*hizov1.TestSinkResponse, error) {
	credential := secret.New(req.GetCredential())
	defer credential.Wipe()
	t, err := onSink(policy.SinkTry, req.GetSink().GetName())
	if err != nil {
		return nil, err
	}
	var tried fsm.Sink
	call := &gate.Call{Prepare: func(a *gate.Attempt) error {
		// A test creates no sink, so the record has the destination, but no new name.
		a.Subjects = []gate.Subject{t}
		a.Subjects[0].Name = s.gate.KnownName(t.Name)
		return nil
	}}
	call.Body = func(*gate.Attempt) (_ fsm.Body, err error) {
		if tried, err = s.validateSink(req.GetSink(), credential); err == nil {
			call.Detail = sink.DescribeSink(tried)
		}
		return nil, err
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	slot, err := s.probes.Acquire(ctx, res.Account, 1)
	if err != nil {
		return nil, err
	}
	defer slot.Release()
	for record, err := range res.Store.AuditRecords(res.Audit, res.Audit+1) {
		if err != nil {
			return nil, err
		}
		if err := s.engine.SendTest(ctx, res.Cluster, tried, credential, record); err != nil {
			return nil, apierror.Newf(hizov1.ReasonTarget, "the receiver did not take the test record: %v", err)
		}
	}
	return &hizov1.TestSinkResponse{Sequence: res.Audit}, nil
}

// Resend sends a range of audit records to a sink again, while the delivery of new records
// continues.
func (s *Service) Resend(ctx context.Context, req *hizov1.ResendRequest) (*hizov1.ResendResponse, error) {
	t, err := onSink(policy.SinkResend, req.GetName())
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{t}, Mutation: req}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		a.DependOn(t.Name)
		have, ok := a.Store.Sink(req.GetName())
		if !ok {
			return nil, noSink(req.GetName())
		}
		// Do not resend records from before the sink's starting point (have.From). Two users
		// approved that starting point, so a single user must not be able to bypass it.
		first, newest := max(a.Store.AuditFirst(), have.From), a.Store.AuditSize()-1
		last := newest
		if req.To != nil {
			last = req.GetTo()
		}
		if req.GetFrom() < first || req.GetFrom() > last || last > newest {
			return nil, apierror.Invalid("from",
				"the nodes have the records %d to %d for this sink: name a range of these", first, newest)
		}
		call.Detail = fmt.Sprintf("records %d-%d", req.GetFrom(), last)
		return &fsm.SinkResend{Name: req.GetName(), From: req.GetFrom(), To: last + 1}, nil
	}
	if _, err := s.gate.Do(ctx, call); err != nil {
		return nil, err
	}
	return &hizov1.ResendResponse{}, nil
}

// GetSinks returns all sinks, the retention and the pending changes.
func (s *Service) GetSinks(ctx context.Context, _ *hizov1.GetSinksRequest) (*hizov1.GetSinksResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.SinkList)},
	}, func(res *gate.Result) (*hizov1.GetSinksResponse, error) {
		retention, _ := res.Store.Retention()
		out := &hizov1.GetSinksResponse{
			KeepSeconds: retention.Keep / 1000, FirstRecord: res.Store.AuditFirst(), Records: res.Store.AuditSize(),
		}
		running := s.engine.Statuses()
		for _, have := range res.Store.Sinks() {
			stored := res.Store.SinkCursor(have.Name)
			st, ok := running[have.Name]
			if !ok {
				st.Cursor = stored
			}
			out.Sinks = append(out.Sinks, &hizov1.SinkStatus{
				Sink: sinkToProto(have), Next: st.Cursor.Next, Waiting: res.Audit - min(res.Audit, st.Cursor.Next),
				LagSeconds: int64(sink.Lag(res.Store, st.Cursor.Next) / time.Second),
				Resending:  stored.ResendTo - stored.ResendFrom,
				Skipped:    st.Cursor.Skipped, Error: st.Error, FailingSinceUnixMs: st.FailingSince,
			})
		}
		for _, c := range res.Store.SinkChanges() {
			out.Changes = append(out.Changes, sinkChangeToProto(c))
		}
		return out, nil
	})
}

func sinkToProto(s fsm.Sink) *hizov1.Sink {
	return &hizov1.Sink{
		Name: s.Name, Kind: s.Kind, Options: s.Options.Map(), Private: s.Private, Archive: s.Archive,
		LockForSeconds: s.LockFor / 1000, From: s.From, HasCredential: len(s.Credential) > 0,
	}
}
