package sink

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

const (
	minKeepSeconds = 86400 // minimum retention, except in development clusters
	// confirmMargin is added to the delay before a confirmed change takes effect, to allow for
	// commit latency. The state machine requires the change to be at least fsm.SinkDelay in the
	// future when the confirmation commits.
	confirmMargin = 10 * time.Second
)

// PutSink proposes a new or changed audit sink. A changed sink never inherits the old credential.
// Otherwise a caller could obtain that credential by pointing the sink at another receiver.
func (s *Service) PutSink(ctx context.Context, req *hizov1.PutSinkRequest) (*hizov1.SinkChange, error) {
	credential := secret.New(req.GetCredential())
	defer credential.Wipe()
	t, err := onSink(policy.SinkPut, req.GetSink().GetName())
	if err != nil {
		return nil, err
	}
	return s.propose(ctx, t, req, func(a *gate.Attempt, c *fsm.SinkChange) (err error) {
		if c.Sink, err = s.validateSink(req.GetSink(), credential); err != nil {
			return err
		}
		next := &c.Sink
		if size := a.Store.AuditSize(); next.From > size {
			return apierror.Invalid("from", "the log has only %d records", size)
		}
		retention, _ := a.Store.Retention()
		if err := sink.CheckLock(*next, retention.Keep); err != nil {
			return apierror.Invalid("lock_for_seconds", "%v", err)
		}
		rand.Read(next.ID[:])
		if old, ok := a.Store.Sink(next.Name); ok && sameDestination(old, *next) {
			next.ID = old.ID
		}
		next.Credential, err = sink.SealCredential(a.Keys, a.Cluster.AuditGeneration, *next, credential)
		return err
	})
}

// sameDestination reports whether a changed sink still writes to the same storage. It ignores the
// CA, which may be replaced over time.
func sameDestination(old, next fsm.Sink) bool {
	before, after := old.Options.Map(), next.Options.Map()
	delete(before, "ca")
	delete(after, "ca")
	return old.Kind == next.Kind && old.Archive == next.Archive && maps.Equal(before, after)
}

// DeleteSink proposes to delete a sink.
func (s *Service) DeleteSink(ctx context.Context, req *hizov1.DeleteSinkRequest) (*hizov1.SinkChange, error) {
	t, err := onSink(policy.SinkDelete, req.GetName())
	if err != nil {
		return nil, err
	}
	return s.propose(ctx, t, req, func(a *gate.Attempt, c *fsm.SinkChange) error {
		c.Sink.Name, c.Delete = req.GetName(), true
		have, ok := a.Store.Sink(req.GetName())
		if !ok {
			return noSink(req.GetName())
		}
		c.Sink.Archive = have.Archive // tells the user who confirms the deletion that the sink is an archive
		return nil
	})
}

// SetRetention changes the audit log retention. A longer retention takes effect immediately. A
// shorter retention must first be confirmed by a second user.
func (s *Service) SetRetention(ctx context.Context, req *hizov1.SetRetentionRequest) (*hizov1.SinkChange, error) {
	t := gate.OnSystem(policy.RetentionSet)
	t.Name = fsm.ObjRetention
	return s.propose(ctx, t, req, func(a *gate.Attempt, c *fsm.SinkChange) error {
		keep := req.GetKeepSeconds()
		if keep < 0 || keep > maxKeepSeconds || keep > 0 && keep < minKeepSeconds && !a.Cluster.Development {
			return apierror.Invalid("keep_seconds", "the nodes keep records from one day to 100 years, or forever")
		}
		c.Keep = keep * 1000
		for _, have := range a.Store.Sinks() {
			if err := sink.CheckLock(have, c.Keep); err != nil && !keepsLonger(a, *c) {
				return apierror.Invalid("keep_seconds", "%v", err)
			}
		}
		return nil
	})
}

// changeRequest is a request that proposes a change to a sink or to the retention.
type changeRequest interface {
	proto.Message
	GetNow() bool
}

// propose authorizes and commits a proposed change. The fill callback sets the change's fields.
func (s *Service) propose(
	ctx context.Context, t gate.Subject, req changeRequest, fill func(*gate.Attempt, *fsm.SinkChange) error,
) (*hizov1.SinkChange, error) {
	var out *hizov1.SinkChange
	call := &gate.Call{Subjects: []gate.Subject{t}, Mutation: req}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		a.DependOn(fsm.ObjSinks)
		id, err := changeID(a, req)
		if err != nil {
			return nil, err
		}
		c := fsm.SinkChange{ID: id, By: a.Caller.Name}
		err = fill(a, &c)
		// Set `out` even if `fill` failed. If this call is a retry of a request that already
		// succeeded, gate.Do may ignore the error, and `out` is then used as the response.
		out = sinkChangeToProto(c)
		if out.InEffect = req.GetNow() || keepsLonger(a, c); err != nil {
			return nil, err
		}
		if call.Detail = sink.Describe(c); out.GetInEffect() {
			call.Detail += "; at once"
		}
		return changeBody(a, c, req.GetNow())
	}
	if _, err := s.gate.Do(ctx, call); err != nil {
		return nil, err
	}
	return out, nil
}

// changeID derives the id of a change from the request, so that retries get the same id. The id is
// a keyed hash, so an attacker cannot construct a different change with the same id.
func changeID(a *gate.Attempt, req proto.Message) (string, error) {
	body, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(slices.Concat(a.RequestID[:],
		[]byte(a.Caller.Name+"\x00")), req)
	defer clear(body) // may hold a credential
	if err != nil {
		return "", err
	}
	sum, err := a.Keys.Fingerprint(a.Generation(keyring.Fingerprint),
		"hizo/sinkchange/v1/"+string(proto.MessageName(req)), body)
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(sum[:8]), nil
}

// keepsLonger reports whether a change sets a retention period at least as long as the current
// period. If the stored period fails its MAC check, it is treated as infinite.
func keepsLonger(a *gate.Attempt, c fsm.SinkChange) bool {
	have, ok := a.Store.Retention()
	if ok && a.VerifyMAC(have, have.MAC, fsm.ObjRetention) != nil {
		have = fsm.Retention{}
	}
	return c.OfRetention() && !have.Shortens(c.Keep)
}

func changeBody(a *gate.Attempt, c fsm.SinkChange, now bool) (_ fsm.Body, err error) {
	for _, other := range a.Store.SinkChanges() {
		if other.Sink.Name == c.Sink.Name {
			return nil, apierror.Conflict("%s has proposed another change of %s: wait for it, or drop it with `hizo audit sink cancel %s`", other.By, sink.Resource(c), other.ID)
		}
	}
	switch {
	case keepsLonger(a, c):
		mac, err := a.MAC(c.Result())
		return &fsm.Retention{Keep: c.Keep, MAC: mac}, err
	case !now:
		c.MAC, err = a.MAC(c)
		return &fsm.SinkPropose{Change: c}, err
	case !a.Cluster.Development:
		return nil, gate.Deny("--now works only in a cluster of `hizod dev`: leave it out, and test a receiver with `hizo audit sink test`")
	}
	if err := a.VerifyMAC(a.Cluster, a.Cluster.MAC, fsm.ObjCluster); err != nil {
		return nil, err
	}
	mac, err := a.MAC(c.Result())
	return &fsm.SinkEnactNow{Change: c, MAC: mac}, err
}

// ConfirmChange confirms a proposed change, which then takes effect after a delay.
func (s *Service) ConfirmChange(ctx context.Context, req *hizov1.SinkChangeRequest) (*hizov1.SinkChange, error) {
	c, err := s.decide(ctx, policy.SinkConfirm, req, func(a *gate.Attempt, c *fsm.SinkChange) (_ fsm.Body, err error) {
		if err := a.VerifyMAC(c, c.MAC, sink.Resource(*c)); err != nil {
			return nil, err
		}
		switch {
		case c.By == a.Caller.Name:
			return nil, gate.Deny(
				"you proposed this change: another user with the role SecurityEngineer has to confirm it")
		case c.Confirmed():
			return nil, apierror.Conflict("%s has confirmed this change already: see `hizo audit sink list`",
				c.Confirmation.By)
		}
		c.Confirmation = fsm.SinkConfirm{
			ID: c.ID, By: a.Caller.Name, Due: a.Now + (fsm.SinkDelay + confirmMargin).Milliseconds(),
		}
		c.Confirmation.MAC, err = a.MAC(c.Confirmation)
		return new(c.Confirmation), err
	})
	if err != nil {
		return nil, err
	}
	return sinkChangeToProto(c), nil
}

// CancelChange discards a pending change. It needs no confirmation by a second user, because the
// current configuration stays in effect.
func (s *Service) CancelChange(
	ctx context.Context, req *hizov1.SinkChangeRequest,
) (*hizov1.CancelSinkChangeResponse, error) {
	_, err := s.decide(ctx, policy.SinkCancel, req, func(_ *gate.Attempt, c *fsm.SinkChange) (fsm.Body, error) {
		return &fsm.SinkCancel{ID: c.ID}, nil
	})
	return &hizov1.CancelSinkChangeResponse{}, err
}

// decide authorizes and commits the confirmation or cancellation of a change. The audit record
// describes the change.
func (s *Service) decide(
	ctx context.Context, action policy.Action, req *hizov1.SinkChangeRequest,
	body func(*gate.Attempt, *fsm.SinkChange) (fsm.Body, error),
) (c fsm.SinkChange, err error) {
	if id, err := hex.DecodeString(req.GetId()); err != nil || len(id) != 8 {
		return c, apierror.Invalid("id",
			"name the change by its 16 hexadecimal digits, which `hizo audit sink list` shows")
	}
	found := false
	call := &gate.Call{Mutation: req}
	call.Prepare = func(a *gate.Attempt) error {
		a.DependOn(fsm.ObjSinks)
		a.Subjects = []gate.Subject{gate.OnSystem(action)}
		if c, found = a.Store.SinkChange(req.GetId()); found {
			a.Subjects[0].Name, call.Detail = sink.Resource(c), sink.Describe(c)
		}
		return nil
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if !found {
			return nil, apierror.NotFound("no change %s is waiting: see `hizo audit sink list`", req.GetId())
		}
		return body(a, &c)
	}
	_, err = s.gate.Do(ctx, call)
	return c, err
}

func sinkChangeToProto(c fsm.SinkChange) *hizov1.SinkChange {
	out := &hizov1.SinkChange{
		Id: c.ID, Delete: c.Delete, KeepSeconds: c.Keep / 1000, ProposedBy: c.By, ConfirmedBy: c.Confirmation.By,
		DueUnixMs: c.Confirmation.Due,
	}
	if !c.OfRetention() {
		out.Sink = sinkToProto(c.Sink)
	}
	return out
}
