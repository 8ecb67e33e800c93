package auth

import (
	"context"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Logout revokes the caller's token, or all tokens of the caller.
func (s *Service) Logout(ctx context.Context, req *hizov1.LogoutRequest) (*hizov1.LogoutResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Self: policy.TokenRevoke, ForLeaseHolders: !req.GetAll(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if req.GetAll() {
				return &fsm.TokenRevoke{Principal: a.Caller.Name}, nil
			}
			return &fsm.TokenRevoke{Hash: a.Caller.TokenHash[:]}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.LogoutResponse{Revoked: 1}, nil
}

// Renew extends the caller's token, up to the maximum expiry set at login.
func (s *Service) Renew(ctx context.Context, req *hizov1.RenewRequest) (*hizov1.LoginResponse, error) {
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	var expires int64
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Self: policy.TokenRenew,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			expires = min(a.Now+ttl.Milliseconds(), a.Caller.MaxExpires)
			return account.RenewToken(a, expires)
		},
	})
	if err != nil {
		return nil, err
	}
	// Return the stored expiry, so that a retry gets the same response as the original request.
	if token, ok := res.Store.Token(res.Caller.TokenHash[:]); ok {
		expires = token.Expires
	}
	return &hizov1.LoginResponse{Principal: res.Caller.Name, ExpiresUnix: expires / 1000, Roles: res.Caller.Roles}, nil
}

// WhoAmI returns the caller's identity.
func (s *Service) WhoAmI(ctx context.Context, _ *hizov1.WhoAmIRequest) (*hizov1.WhoAmIResponse, error) {
	res, err := s.gate.Do(ctx, &gate.Call{Prepare: func(a *gate.Attempt) error {
		a.Subjects = []gate.Subject{gate.OnSystem(policy.WhoAmI)}
		// Vault clients call WhoAmI before each request. So a caller who is a SecurityEngineer or
		// Writer in any vault is exempt from the stricter rate limit on calls that need no
		// permission. That limit only protects the audit log, and these callers could already flood
		// the log by using secrets.
		roles, err := a.RolesIn(gate.OnVault(policy.VaultList, ""))
		a.Entitled = slices.Contains(roles, policy.SecurityEngineer) || slices.Contains(roles, policy.Writer)
		return err
	}})
	if err != nil {
		return nil, err
	}
	return account.CallerToProto(res), nil
}
