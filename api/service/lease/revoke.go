package lease

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Revoke revokes one or more leases. After it returns, the leases cannot be renewed, and their
// credentials are no longer returned to clients. The leader then drops their database users in the
// background.
func (s *Service) Revoke(ctx context.Context, req *hizov1.RevokeLeasesRequest) (*hizov1.RevokeLeasesResponse, error) {
	body := &fsm.LeaseRevoke{}
	c := &gate.Call{
		ForLeaseHolders: true,
		Mutation:        req, Body: func(*gate.Attempt) (fsm.Body, error) { return body, nil },
	}
	sel, err := selectLeases(policy.LeaseRevoke, req.GetRole(), req.GetPipeline(), req.GetIdentity(), req.GetClaim())
	if err != nil {
		return nil, err
	}
	none := false // the selection has no leases
	switch one, many, own := req.GetId() != "", sel.of != "", req.GetOwnLogin(); {
	case one && !many && !own:
		if body.ID, err = parseLeaseID(req.GetId()); err != nil {
			return nil, err
		}
		var visible bool
		c.Prepare = func(a *gate.Attempt) (err error) {
			visible, err = onLease(a, policy.LeaseRevoke, body.ID)
			return err
		}
		c.Body = func(*gate.Attempt) (fsm.Body, error) {
			if !visible {
				return nil, noSuchLease()
			}
			return body, nil
		}
	case many && !one && !own:
		body.Of, body.Name, c.Subjects = sel.of, sel.name, []gate.Subject{sel.subject}
		c.Body = func(a *gate.Attempt) (fsm.Body, error) {
			leases, _ := a.Store.Leases(sel.of, sel.name, "", 1)
			// A typo must not look like a revocation. A deleted role or pipeline can still have leases.
			if none = len(leases) == 0 && !a.IsRetry(); none && sel.object != "" && a.Store.Index(sel.object) == 0 {
				return nil, apierror.NotFound("%s %s not found: check its spelling", sel.of, sel.name)
			}
			return body, nil
		}
		// Put the claim in Reason, because the audit log stores that field encrypted.
		c.Reason = request.Truncate(req.GetClaim(), request.MaxClaimBytes)
	case own && !one && !many:
		c.Self, c.Detail, c.Body = policy.LeaseRevoke, "leases of the login", revokeOwnLeases
	default:
		return nil, apierror.Invalid("id",
			"say which leases: one by its id, or those of a role, a pipeline, an identity, a claim or your login")
	}
	if _, err := s.gate.Do(ctx, c); err != nil {
		if e, ok := errors.AsType[*apierror.Error](err); ok && e.Reason == hizov1.ReasonNotFound && req.GetId() != "" {
			return nil, noSuchLease()
		}
		return nil, err
	}
	if none {
		// fails only if ctx does not belong to a gRPC call
		_ = grpc.SetHeader(ctx, metadata.Pairs(hizov1.MetaNotice, "no lease matched, so none was revoked"))
	}
	return &hizov1.RevokeLeasesResponse{}, nil
}

func revokeOwnLeases(a *gate.Attempt) (fsm.Body, error) {
	token, ok := a.Store.Token(a.Caller.TokenHash[:])
	if !ok {
		return nil, gate.ErrSuperseded
	}
	return &fsm.LeaseRevoke{Of: fsm.LeasesOfLogin, Name: fsm.LoginScope(token)}, nil
}
