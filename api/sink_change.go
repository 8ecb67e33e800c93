package api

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
	minKeepSeconds = 86400            // except in development clusters
	confirmMargin  = 10 * time.Second // for a confirmation to commit: Apply wants the whole delay from then on
)

// PutSink proposes a sink. A change never takes over the old credential, so nobody can have it sent to another receiver.
func (s *sinkService) PutSink(ctx context.Context, req *hizov1.PutSinkRequest) (*hizov1.SinkChange, error) {
	credential := secret.New(req.GetCredential())
	defer credential.Wipe()
	t, err := onSink(policy.SinkPut, req.GetSink().GetName())
	if err != nil {
		return nil, err
	}
	return s.propose(ctx, t, req, func(r *gate.Round, c *fsm.SinkChange) (err error) {
		if c.Sink, err = s.checked(req.GetSink(), credential); err != nil {
			return err
		}
		next := &c.Sink
		if size := r.Store.AuditSize(); next.From > size {
			return apierror.Invalid("from", "the log has only %d records", size)
		}
		retention, _ := r.Store.Retention()
		if err := sink.CheckLock(*next, retention.Keep); err != nil {
			return apierror.Invalid("lock_for_seconds", "%v", err)
		}
		rand.Read(next.ID[:])
		if old, ok := r.Store.Sink(next.Name); ok && samePlace(old, *next) {
			next.ID = old.ID
		}
		next.Credential, err = sink.SealCredential(r.Keys, r.Cluster.AuditGeneration, *next, credential)
		return err
	})
}

// samePlace reports whether a changed sink finds what it has stored before. The CA of a store changes over the years.
func samePlace(old, next fsm.Sink) bool {
	before, after := old.Options.Map(), next.Options.Map()
	delete(before, "ca")
	delete(after, "ca")
	return old.Kind == next.Kind && old.Archive == next.Archive && maps.Equal(before, after)
}

// DeleteSink proposes to delete a sink.
func (s *sinkService) DeleteSink(ctx context.Context, req *hizov1.DeleteSinkRequest) (*hizov1.SinkChange, error) {
	t, err := onSink(policy.SinkDelete, req.GetName())
	if err != nil {
		return nil, err
	}
	return s.propose(ctx, t, req, func(r *gate.Round, c *fsm.SinkChange) error {
		c.Sink.Name, c.Delete = req.GetName(), true
		have, ok := r.Store.Sink(req.GetName())
		if !ok {
			return noSink(req.GetName())
		}
		c.Sink.Archive = have.Archive // for whoever confirms
		return nil
	})
}

// SetRetention proposes a shorter retention, or sets a longer one.
func (s *sinkService) SetRetention(ctx context.Context, req *hizov1.SetRetentionRequest) (*hizov1.SinkChange, error) {
	t := gate.OnSystem(policy.RetentionSet)
	t.Name = fsm.ObjRetention
	return s.propose(ctx, t, req, func(r *gate.Round, c *fsm.SinkChange) error {
		keep := req.GetKeepSeconds()
		if keep < 0 || keep > maxKeepSeconds || keep > 0 && keep < minKeepSeconds && !r.Cluster.Development {
			return apierror.Invalid("keep_seconds", "the nodes keep records from one day to 100 years, or for ever")
		}
		c.Keep = keep * 1000
		for _, have := range r.Store.Sinks() {
			if err := sink.CheckLock(have, c.Keep); err != nil && !keepsLonger(r, *c) {
				return apierror.Invalid("keep_seconds", "%v", err)
			}
		}
		return nil
	})
}

// changeRequest is a request that proposes a change.
type changeRequest interface {
	proto.Message
	GetNow() bool
}

// propose takes a change through the gate. fill says what changes.
func (s *sinkService) propose(ctx context.Context, t gate.Subject, req changeRequest, fill func(*gate.Round, *fsm.SinkChange) error) (*hizov1.SinkChange, error) {
	var out *hizov1.SinkChange
	call := &gate.Call{Subjects: []gate.Subject{t}, Mutation: req}
	call.Body = func(r *gate.Round) (fsm.Body, error) {
		r.DependOn(fsm.ObjSinks)
		id, err := changeID(r, req)
		if err != nil {
			return nil, err
		}
		c := fsm.SinkChange{ID: id, By: r.Caller.Name}
		err = fill(r, &c)
		out = sinkChangeOut(c) // also with an error: a retry is answered from memory
		if out.InEffect = req.GetNow() || keepsLonger(r, c); err != nil {
			return nil, err
		}
		if call.Detail = sink.Describe(c); out.GetInEffect() {
			call.Detail += "; at once"
		}
		return changeBody(r, c, req.GetNow())
	}
	if _, err := s.gate.Do(ctx, call); err != nil {
		return nil, err
	}
	return out, nil
}

// changeID is the same for the retries of a request. It is made with a key, so nobody can find another change with the same id.
func changeID(r *gate.Round, req proto.Message) (string, error) {
	body, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(slices.Concat(r.RequestID[:], []byte(r.Caller.Name+"\x00")), req)
	defer clear(body) // may hold a credential
	if err != nil {
		return "", err
	}
	sum, err := r.Keys.Fingerprint(r.Generation(keyring.Fingerprint), "hizo/sinkchange/v1/"+string(proto.MessageName(req)), body)
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(sum[:8]), nil
}

// keepsLonger reports whether a change sets a retention that is not shorter. A forged retention counts as "for ever".
func keepsLonger(r *gate.Round, c fsm.SinkChange) bool {
	have, ok := r.Store.Retention()
	if ok && r.VerifyMAC(have, have.MAC, fsm.ObjRetention) != nil {
		have = fsm.Retention{}
	}
	return c.OfRetention() && !have.Shortens(c.Keep)
}

func changeBody(r *gate.Round, c fsm.SinkChange, now bool) (_ fsm.Body, err error) {
	for _, other := range r.Store.SinkChanges() {
		if other.Sink.Name == c.Sink.Name {
			return nil, apierror.Conflict("%s has proposed another change of %s: wait for it, or drop it with `hizo audit sink cancel %s`", other.By, sink.Resource(c), other.ID)
		}
	}
	switch {
	case keepsLonger(r, c):
		mac, err := r.MAC(c.Result())
		return &fsm.Retention{Keep: c.Keep, MAC: mac}, err
	case !now:
		c.MAC, err = r.MAC(c)
		return &fsm.SinkPropose{Change: c}, err
	case !r.Cluster.Development:
		return nil, gate.Deny("--now works only in a cluster of `hizod dev`: leave it out, and test a receiver with `hizo audit sink test`")
	}
	if err := r.VerifyMAC(r.Cluster, r.Cluster.MAC, fsm.ObjCluster); err != nil {
		return nil, err
	}
	mac, err := r.MAC(c.Result())
	return &fsm.SinkAtOnce{Change: c, MAC: mac}, err
}

// ConfirmChange starts the delay of a change.
func (s *sinkService) ConfirmChange(ctx context.Context, req *hizov1.SinkChangeRequest) (*hizov1.SinkChange, error) {
	c, err := s.decide(ctx, policy.SinkConfirm, req, func(r *gate.Round, c *fsm.SinkChange) (_ fsm.Body, err error) {
		if err := r.VerifyMAC(c, c.MAC, sink.Resource(*c)); err != nil {
			return nil, err
		}
		switch {
		case c.By == r.Caller.Name:
			return nil, gate.Deny("you proposed this change: another person with the role SecurityEngineer has to confirm it")
		case c.Confirmed():
			return nil, apierror.Conflict("%s has confirmed this change already: see `hizo audit sink list`", c.Confirmation.By)
		}
		c.Confirmation = fsm.SinkConfirm{ID: c.ID, By: r.Caller.Name, Due: r.Now + (fsm.SinkDelay + confirmMargin).Milliseconds()}
		c.Confirmation.MAC, err = r.MAC(c.Confirmation)
		return new(c.Confirmation), err
	})
	if err != nil {
		return nil, err
	}
	return sinkChangeOut(c), nil
}

// CancelChange drops a change. One person may do that, because everything stays as it is.
func (s *sinkService) CancelChange(ctx context.Context, req *hizov1.SinkChangeRequest) (*hizov1.CancelSinkChangeResponse, error) {
	_, err := s.decide(ctx, policy.SinkCancel, req, func(_ *gate.Round, c *fsm.SinkChange) (fsm.Body, error) {
		return &fsm.SinkCancel{ID: c.ID}, nil
	})
	return &hizov1.CancelSinkChangeResponse{}, err
}

// decide takes a call about a proposed change through the gate. The audit record says what the change is.
func (s *sinkService) decide(ctx context.Context, action policy.Action, req *hizov1.SinkChangeRequest, body func(*gate.Round, *fsm.SinkChange) (fsm.Body, error)) (c fsm.SinkChange, err error) {
	if id, err := hex.DecodeString(req.GetId()); err != nil || len(id) != 8 {
		return c, apierror.Invalid("id", "name the change by its 16 hexadecimal digits, which `hizo audit sink list` shows")
	}
	found := false
	call := &gate.Call{Mutation: req}
	call.Prepare = func(r *gate.Round) error {
		r.DependOn(fsm.ObjSinks)
		r.Subjects = []gate.Subject{gate.OnSystem(action)}
		if c, found = r.Store.SinkChange(req.GetId()); found {
			r.Subjects[0].Name, call.Detail = sink.Resource(c), sink.Describe(c)
		}
		return nil
	}
	call.Body = func(r *gate.Round) (fsm.Body, error) {
		if !found {
			return nil, apierror.NotFound("no change %s is waiting: see `hizo audit sink list`", req.GetId())
		}
		return body(r, &c)
	}
	_, err = s.gate.Do(ctx, call)
	return c, err
}

func sinkChangeOut(c fsm.SinkChange) *hizov1.SinkChange {
	out := &hizov1.SinkChange{
		Id: c.ID, Delete: c.Delete, KeepSeconds: c.Keep / 1000, ProposedBy: c.By, ConfirmedBy: c.Confirmation.By, DueUnixMs: c.Confirmation.Due,
	}
	if !c.OfRetention() {
		out.Sink = sinkOut(c.Sink)
	}
	return out
}
