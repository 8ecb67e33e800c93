package upstream

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/fsm"
)

// ReleaseUpstream returns an upstream's address and credential to a broker (the proxy that connects
// to the upstream). It responds only after the audit record has committed.
func (s *Service) ReleaseUpstream(
	ctx context.Context, req *hizov1.ReleaseUpstreamRequest,
) (*hizov1.ReleaseUpstreamResponse, error) {
	u, err := grant.UseUpstream(req.GetVault(), req.GetName(), req.GetCheck())
	if err := cmp.Or(err, s.limits.CheckText("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Reason: req.GetExecution(),
		Prepare: func(a *gate.Attempt) error {
			err := u.Prepare(a)
			if err == nil {
				u.RecordRelease(a, u.Stored.Secret)
			}
			return err
		},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if err := cmp.Or(u.CheckUsable(a), hybrid.CheckPublic(req.GetExecutionKey())); err != nil ||
				u.Stored.Secret == "" {
				return nil, err
			}
			return &fsm.ReadVersions{Refs: []fsm.Ref{{Vault: u.Name.Vault, Path: u.Stored.Secret}}}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	release := &hizov1.UpstreamRelease{Upstream: upstreamToProto(u.Stored), Fields: map[string][]byte{}}
	if u.Stored.Secret != "" {
		data, err := res.Released(1)
		if err != nil {
			return nil, err
		}
		value, err := res.Decrypt(data[0])
		if err != nil {
			return nil, err
		}
		defer envelope.WipeValue(value)
		for _, field := range grant.UsedFields(u.Stored) {
			if b, ok := value[field]; ok {
				release.Fields[field] = b.Reveal()
			}
		}
		release.Version, release.OldSessionsEndMs = data[0].Ref.Version, oldSessionsEnd(res.Store, u.Stored)
	}
	out := &hizov1.ReleaseUpstreamResponse{
		ClusterId: inject.ClusterText(res.Cluster.ID), Principal: res.Caller.Name, AuditSequence: res.Audit,
	}
	to := inject.UpstreamTarget{Cluster: out.ClusterId, Principal: out.Principal, Upstream: u.Name}
	if out.Sealed, err = inject.SealUpstream(req.GetExecutionKey(), to, release); err != nil {
		return nil, err
	}
	return out, nil
}

// oldSessionsEnd returns the number of milliseconds until a rotation terminates the sessions that
// use an old version of the upstream's secret. It returns nil if no rotation will terminate them. A
// rotation terminates sessions either at the database (disconnect=yes), or by revoking the token of
// the broker that holds them.
func oldSessionsEnd(store *fsm.Store, u fsm.Upstream) *int64 {
	r, _ := store.Rotation(u.Vault, u.Secret)
	terminates := r.Options.Map()["disconnect"] == "yes" || r.RevokeIssued
	if !terminates || r.Attempt.State != fsm.RotationPromoted && r.Attempt.State != fsm.RotationRetiring {
		return nil
	}
	return proto.Int64(max(0, grant.RetiresUnix(store, &r)*1000-store.Time()))
}

const (
	awaitLongest = 2 * time.Second // maximum wait in AwaitUpstream; well below the client's request timeout
	// awaitPollInterval is how often AwaitUpstream checks the time and leadership. Both can change
	// without a Raft log entry, so they must be polled.
	awaitPollInterval = 500 * time.Millisecond
)

// AwaitUpstream is a long poll that tells a broker (a credential proxy) when its upstream changes.
// If nothing changes, the response confirms that the broker may still use the upstream.
//
// A watch stream is not used for this, because silence on a stream does not prove that the
// permission still holds. The stream may be dead, or its node may have lost contact with the
// leader.
func (s *Service) AwaitUpstream(ctx context.Context, req *hizov1.AwaitUpstreamRequest) (*hizov1.UpstreamState, error) {
	u, err := grant.UseUpstream(req.GetVault(), req.GetName(), false)
	if err != nil {
		return nil, err
	}
	call := &gate.Call{AuditDenialsOnly: true, Prepare: u.Prepare}
	for end := time.Now().Add(awaitLongest); ; {
		res, err := s.gate.Do(ctx, call) // writes an audit record only if the call is denied
		if err != nil {
			return nil, err
		}
		a, err := s.gate.Recheck(ctx, res, call) // also checks the token's expiry
		if err != nil {
			return nil, err
		}
		state, err := u.State(a)
		if err != nil || !proto.Equal(state, req.GetHave()) || !time.Now().Before(end) {
			if err := cmp.Or(s.node.VerifyLeader(ctx), err); err != nil {
				return nil, err
			}
			return state, nil
		}
		readSet, _ := a.Validity()
		outdated, stop := a.Store.Outdated(readSet...)
		select {
		case <-outdated:
		case <-time.After(min(awaitPollInterval, time.Until(end))):
		case <-ctx.Done():
			err = ctx.Err()
		case <-s.ctx.Done():
			err = apierror.New(hizov1.ReasonShutdown)
		}
		if stop(); err != nil {
			return nil, err
		}
	}
}

// RecordConnections writes a broker's connection counts to the audit log. If the broker's
// permission was revoked, the call is denied, but the audit record of the denial still contains the
// counts.
func (s *Service) RecordConnections(
	ctx context.Context, req *hizov1.RecordConnectionsRequest,
) (*hizov1.RecordConnectionsResponse, error) {
	u, err := grant.UseUpstream(req.GetVault(), req.GetName(), false)
	if err := cmp.Or(err, s.limits.CheckText("execution", req.GetExecution())); err != nil {
		return nil, err
	}
	detail := fmt.Sprint(auditquery.DetailCount, req.GetConnections())
	if req.GetOpening() {
		detail = fmt.Sprint(auditquery.DetailOpens, req.GetConnections())
	}
	if req.GetRejectedLogins() > 0 {
		detail += fmt.Sprint(", logins that the server rejected ", req.GetRejectedLogins())
	}
	if req.GetWithheldResponses() > 0 {
		detail += fmt.Sprint(", responses with the credential withheld ", req.GetWithheldResponses())
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Prepare: u.Prepare, Reason: req.GetExecution(), Detail: detail,
		Body: func(a *gate.Attempt) (fsm.Body, error) { return nil, u.CheckUsable(a) },
	}); err != nil {
		return nil, err
	}
	return &hizov1.RecordConnectionsResponse{}, nil
}
