package watch

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// A consumer is a client that reports which secret versions it uses. Only the principal that
// registered a consumer can update or remove it.

const (
	consumerTTL = 5 * time.Minute // used if the request specifies no TTL
	beatEvery   = 10 * time.Second
)

// checkConsumerID validates a consumer id, which is chosen by the client.
func checkConsumerID(id string) error {
	if id == "" || len(id) > fsm.MaxConsumerID {
		return apierror.Invalid("id", "a consumer has an id of 1 to %d characters", fsm.MaxConsumerID)
	}
	for _, c := range []byte(id) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.' {
			return apierror.Invalid("id", "a consumer's id holds letters, digits, '-', '_' and '.' only")
		}
	}
	return nil
}

// parseUses validates the secret versions that a consumer reports. It also returns the permission
// to check for each of them.
func (s *Service) parseUses(list []*hizov1.ConsumerUse) ([]fsm.Use, []gate.Subject, error) {
	if len(list) > fsm.MaxUses {
		return nil, nil, apierror.Invalid("uses", "a consumer has at most %d secrets: register another one",
			fsm.MaxUses)
	}
	uses, subjects := make([]fsm.Use, len(list)), make([]gate.Subject, len(list))
	seen := make(map[string]bool, len(list))
	for i, u := range list {
		t, err := request.OnSecret(policy.Consume, u.GetVault(), u.GetPath())
		if err != nil {
			return nil, nil, err
		}
		if err := checkNote(u.GetNote()); err != nil {
			return nil, nil, err
		}
		if seen[t.Name] {
			return nil, nil, apierror.Invalid("uses", "%s is named twice", t.Name)
		}
		seen[t.Name], t.Fallback = true, policy.Inject
		uses[i] = fsm.Use{Vault: u.GetVault(), Path: u.GetPath(), Version: u.GetVersion()}
		subjects[i] = t
	}
	return uses, subjects, nil
}

// explainConflict replaces a CONFLICT error with a clearer one. The conflict means that a
// consumer's calls arrived out of order: a later call with the same consumer ID was applied first.
func explainConflict(err error, id string) error {
	if apierror.From(err).Reason != hizov1.ReasonConflict {
		return err
	}
	return apierror.Conflict("consumer %s has already made a later call: give each process its own consumer id, "+
		"and check this machine's clock", id)
}

// RegisterConsumer registers a consumer for the caller, or replaces the list of secret versions
// that the consumer uses.
func (s *Service) RegisterConsumer(
	ctx context.Context, req *hizov1.RegisterConsumerRequest,
) (*hizov1.RegisterConsumerResponse, error) {
	return s.register(ctx, req, false)
}

// register implements RegisterConsumer. For denyOthers, see fsm.ConsumerPut.
func (s *Service) register(
	ctx context.Context, req *hizov1.RegisterConsumerRequest, denyOthers bool,
) (*hizov1.RegisterConsumerResponse, error) {
	if err := checkConsumerID(req.GetId()); err != nil {
		return nil, err
	}
	ttl := time.Duration(req.GetTtlSeconds()) * time.Second
	if req.GetTtlSeconds() == 0 {
		ttl = consumerTTL
	}
	if req.GetTtlSeconds() < 0 || req.GetTtlSeconds() > int64(fsm.MaxConsumerTTL/time.Second) ||
		ttl < fsm.MinConsumerTTL {
		return nil, apierror.Invalid("ttl_seconds", "the time to live of a consumer is from %v to %v",
			fsm.MinConsumerTTL, fsm.MaxConsumerTTL)
	}
	uses, subjects, err := s.parseUses(req.GetUses())
	if err != nil {
		return nil, err
	}
	if len(uses) == 0 {
		return nil, apierror.Invalid("uses", "a consumer uses at least one secret")
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Prepare: func(a *gate.Attempt) error {
			if denyOthers {
				a.Rewrites = a.Store.ConsumerSize(a.Caller.Name, req.GetId())
			}
			return grant.SetConsumerSubjects(a, subjects)
		}, Detail: "register " + req.GetId(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			return &fsm.ConsumerPut{
				ID: req.GetId(), TTL: ttl.Milliseconds(), Uses: uses, Sent: s.gate.RequestTime(ctx),
				Requester: a.Requester(), Vault: a.JobVault(), DenyOthers: denyOthers,
			}, nil
		},
	})
	if err != nil {
		return nil, explainConflict(err, req.GetId())
	}
	s.notes.set(res.Caller.Name, req.GetId(), req.GetUses())
	outdated := slices.ContainsFunc(uses, func(u fsm.Use) bool {
		head, _ := res.Store.Secret(u.Vault, u.Path)
		return u.Version != 0 && u.Version < head.Current
	})
	return &hizov1.RegisterConsumerResponse{ExpiresUnixMs: res.Time + ttl.Milliseconds(), Outdated: outdated}, nil
}

// AckConsumer records the secret versions that a consumer now uses. A request that lists no
// versions is a heartbeat.
func (s *Service) AckConsumer(
	ctx context.Context, req *hizov1.AckConsumerRequest,
) (*hizov1.AckConsumerResponse, error) {
	if err := checkConsumerID(req.GetId()); err != nil {
		return nil, err
	}
	uses, subjects, err := s.parseUses(req.GetUses())
	if err != nil {
		return nil, err
	}
	if len(uses) == 0 || req.GetHeartbeat() {
		return s.handleHeartbeat(ctx, req.GetId(), req.GetUses())
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Prepare: func(a *gate.Attempt) error {
			a.Rewrites = a.Store.ConsumerSize(a.Caller.Name, req.GetId())
			return grant.SetConsumerSubjects(a, subjects)
		}, Detail: "use " + req.GetId(),
		Object: "consumer " + req.GetId() + ", or a secret version that it reports,",
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.ConsumerAck{ID: req.GetId(), Uses: uses, Sent: s.gate.RequestTime(ctx)}, nil
		},
	})
	if err != nil {
		return nil, explainConflict(err, req.GetId())
	}
	s.notes.set(res.Caller.Name, req.GetId(), req.GetUses())
	out := &hizov1.AckConsumerResponse{ExpiresUnixMs: res.Time}
	if have, ok := res.Store.Consumer(res.Caller.Name, req.GetId()); ok {
		out.ExpiresUnixMs = have[0].Expires
	}
	return out, nil
}

// handleHeartbeat authorizes and queues a consumer's heartbeat. Heartbeats are committed in
// batches, with one audit record per batch. Queued heartbeats are lost on a leader change. That is
// harmless, because a consumer sends several heartbeats per TTL.
func (s *Service) handleHeartbeat(
	ctx context.Context, id string, noted []*hizov1.ConsumerUse,
) (*hizov1.AckConsumerResponse, error) {
	var have []fsm.Consumer
	var sameLogin bool
	res, err := s.gate.Do(ctx, &gate.Call{
		AuditDenialsOnly: true, Detail: "beat " + id,
		Prepare: func(a *gate.Attempt) error {
			var ok bool
			if have, ok = a.Store.Consumer(a.Caller.Name, id); !ok {
				return apierror.NotFound("%s has no consumer %s: register it", a.Caller.Name, id)
			}
			sameLogin = a.Requester().SameLogin(have[0].Requester)
			var subjects []gate.Subject
			for _, u := range have {
				t, err := request.OnSecret(policy.Consume, u.Vault, u.Path)
				if err != nil {
					return err
				}
				t.Fallback = policy.Inject
				subjects = append(subjects, t)
			}
			if err := a.SetSubjects(subjects); err != nil {
				return err
			}
			// A consumer that has lost one secret must go on counting for its other secrets.
			var uses []fsm.Consumer
			var allowed []gate.Subject
			for i := range subjects {
				t, access, err := grant.ConsumerSubject(a, subjects[i])
				if err != nil {
					return err
				}
				if access && s.gate.Allows(a, t) {
					uses, allowed = append(uses, have[i]), append(allowed, t)
				}
			}
			if len(uses) == 0 {
				return grant.SetConsumerSubjects(a, subjects) // which the gate denies
			}
			have, a.Subjects = uses, allowed
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	ttl := have[0].Expires - have[0].Seen
	if !sameLogin {
		// The heartbeat comes from a different login than the registration did. Register the
		// consumer again, so that its access is checked against the current login. Keep the
		// denied secrets, so that the consumer counts for them again if it regains access.
		req := &hizov1.RegisterConsumerRequest{Id: id, TtlSeconds: ttl / 1000}
		for _, u := range have {
			req.Uses = append(req.Uses, &hizov1.ConsumerUse{Vault: u.Vault, Path: u.Path, Version: u.Version})
		}
		again, err := s.register(ctx, req, true)
		if err != nil {
			return nil, err
		}
		have[0].Seen, have[0].Expires = res.Now, again.GetExpiresUnixMs()
	}
	s.notes.set(res.Caller.Name, id, noted)
	// To save Raft writes, queue a heartbeat only if at least a fifth of the TTL has passed since
	// the last committed heartbeat.
	if res.Now-have[0].Seen >= ttl/5 {
		s.heartbeats.add(fsm.ConsumerName{Principal: res.Caller.Name, ID: id})
	}
	return &hizov1.AckConsumerResponse{ExpiresUnixMs: have[0].Expires}, nil
}

// heartbeats holds the heartbeats that the leader has received but not yet committed.
type heartbeats struct {
	mu      sync.Mutex
	pending map[fsm.ConsumerName]bool
}

func (b *heartbeats) add(c fsm.ConsumerName) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending == nil {
		b.pending = make(map[fsm.ConsumerName]bool)
	}
	// Allow twice the maximum number of consumers, because the queue may also hold consumers that
	// have since unregistered.
	if len(b.pending) < 2*fsm.MaxConsumers {
		b.pending[c] = true
	}
}

// take removes and returns as many heartbeats as fit in one Raft command.
func (b *heartbeats) take() []fsm.ConsumerName {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []fsm.ConsumerName
	for c := range b.pending {
		if len(out) == fsm.MaxHeartbeats {
			break
		}
		out = append(out, c)
		delete(b.pending, c)
	}
	return out
}

// recordHeartbeats periodically commits heartbeats until ctx is done.
func (s *Service) recordHeartbeats(ctx context.Context) {
	tick := time.NewTicker(beatEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			s.FlushHeartbeats(ctx)
			s.notes.prune(s.hub.store)
		case <-ctx.Done():
			return
		}
	}
}

// FlushHeartbeats commits the queued heartbeats. It logs a failure.
func (s *Service) FlushHeartbeats(ctx context.Context) {
	for {
		seen := s.heartbeats.take()
		if len(seen) == 0 {
			return
		}
		err := s.gate.RecordInternal(ctx, fsm.Audit{
			Action: string(policy.Consume), Resource: "consumers", Decision: fsm.Allowed,
			Detail: fmt.Sprintf("heartbeats of %d consumers", len(seen)), Count: uint32(len(seen)),
		}, &fsm.ConsumerHeartbeats{Consumers: seen})
		if _, lost := errors.AsType[*cluster.NotLeaderError](err); lost {
			continue // no longer the leader: drop the heartbeats, since consumers will send new ones
		}
		if err != nil {
			s.log.Warn("heartbeats of consumers were not recorded", "consumers", len(seen), "error", err)
			return
		}
	}
}

// LeaveConsumer unregisters one of the caller's consumers.
func (s *Service) LeaveConsumer(
	ctx context.Context, req *hizov1.LeaveConsumerRequest,
) (*hizov1.LeaveConsumerResponse, error) {
	if err := checkConsumerID(req.GetId()); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Self: policy.Consume, Detail: "leave " + req.GetId(), Removes: true,
		Object: "consumer " + req.GetId(),
		Prepare: func(a *gate.Attempt) error {
			_, a.Entitled = a.Store.Consumer(a.Caller.Name, req.GetId())
			if a.Caller.Principal.Kind != name.KindUser {
				return nil
			}
			// Let a user unregister their consumer even after they have lost access to the
			// pipeline.
			a.Subjects[0].Granted = a.Entitled
			_, err := a.CallerRun()
			return err
		},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.ConsumerLeave{ID: req.GetId(), Sent: s.gate.RequestTime(ctx)}, nil
		},
	})
	if err != nil {
		return nil, explainConflict(err, req.GetId())
	}
	return &hizov1.LeaveConsumerResponse{}, nil
}

// ListConsumers lists the consumers and the versions that they use.
func (s *Service) ListConsumers(
	ctx context.Context, req *hizov1.ListConsumersRequest,
) (*hizov1.ListConsumersResponse, error) {
	vault, path := req.GetVault(), req.GetPath()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	limit, err := s.limits.PageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	if len(path) > name.MaxPath {
		return nil, apierror.Invalid("path", "a path has at most %d bytes", name.MaxPath)
	}
	after, err := base64.RawURLEncoding.DecodeString(req.GetAfter())
	if err != nil || len(after) > fsm.MaxName {
		return nil, apierror.Invalid("after", "this is not the field \"next\" of an earlier page")
	}
	if !req.GetPrefix() && path != "" {
		path += "\x00" // the terminator makes the prefix search match only this exact path
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{{Action: policy.ConsumerList, Resource: policy.Vault(vault), Name: vault}},
	}, func(res *gate.Result) (*hizov1.ListConsumersResponse, error) {
		if _, ok := res.Store.Vault(vault); !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		now := res.Store.Time()
		list := request.IterateIndex(string(after), func(after string, limit int) ([]fsm.Consumer, string) {
			return res.Store.VaultConsumers(vault, path, after, limit)
		})
		items, next := request.FillPage(s.limits.NewPage(limit), list,
			func(c fsm.Consumer) *hizov1.ListConsumersResponse_Consumer {
				head, _ := res.Store.Secret(vault, c.Path)
				return &hizov1.ListConsumersResponse_Consumer{
					Principal: c.Principal, Id: c.ID, Vault: vault, Path: c.Path, Version: c.Version,
					Current: head.Current,
					Stale:   c.Expires <= now, SinceUnixMs: c.Since, SeenUnixMs: c.Seen, ExpiresUnixMs: c.Expires,
					Note: s.notes.get(c),
				}
			})
		return &hizov1.ListConsumersResponse{
			Consumers: items, Next: base64.RawURLEncoding.EncodeToString([]byte(next)),
		}, nil
	})
}
