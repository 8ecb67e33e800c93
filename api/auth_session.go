package api

import (
	"context"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Logout revokes the caller's token, or all tokens of the caller.
func (s *authService) Logout(ctx context.Context, req *hizov1.LogoutRequest) (*hizov1.LogoutResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Self: policy.TokenRevoke, ForLeaseHolders: !req.GetAll(),
		Body: func(r *gate.Round) (fsm.Body, error) {
			if req.GetAll() {
				return &fsm.TokenRevoke{Principal: r.Caller.Name}, nil
			}
			return &fsm.TokenRevoke{Hash: r.Caller.TokenHash[:]}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.LogoutResponse{Revoked: 1}, nil
}

// Renew extends the caller's token, at most to the end that its login has set.
func (s *authService) Renew(ctx context.Context, req *hizov1.RenewRequest) (*hizov1.LoginResponse, error) {
	ttl, err := lifetime(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	var expires int64
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Self: policy.TokenRenew,
		Body: func(r *gate.Round) (fsm.Body, error) {
			expires = min(r.Now+ttl.Milliseconds(), r.Caller.MaxExpires)
			return renewal(r, expires)
		},
	})
	if err != nil {
		return nil, err
	}
	if token, ok := answer.Store.Token(answer.Caller.TokenHash[:]); ok { // a retry has computed a later one
		expires = token.Expires
	}
	return &hizov1.LoginResponse{Principal: answer.Caller.Name, ExpiresUnix: expires / 1000, Roles: answer.Caller.Roles}, nil
}

// renewal makes the command that moves the end of the caller's token.
func renewal(r *gate.Round, expires int64) (fsm.Body, error) {
	token, ok := r.Store.Token(r.Caller.TokenHash[:])
	if !ok {
		return nil, gate.ErrSuperseded
	}
	token.Expires = expires
	mac, err := r.MAC(token)
	if err != nil {
		return nil, err
	}
	return &fsm.TokenRenew{Hash: r.Caller.TokenHash[:], Expires: expires, MAC: mac}, nil
}

// WhoAmI tells the caller who it is for the cluster.
func (s *authService) WhoAmI(ctx context.Context, _ *hizov1.WhoAmIRequest) (*hizov1.WhoAmIResponse, error) {
	answer, err := s.gate.Do(ctx, &gate.Call{Prepare: func(r *gate.Round) error {
		r.Subjects = []gate.Subject{gate.OnSystem(policy.WhoAmI)}
		// Clients of Vault ask before each read, and whoever may reveal can add records at that rate anyway.
		r.Entitled = slices.Contains(r.Caller.Roles, policy.SecurityEngineer)
		return nil
	}})
	if err != nil {
		return nil, err
	}
	return callerOut(answer), nil
}

func callerOut(answer *gate.Answer) *hizov1.WhoAmIResponse {
	c := answer.Caller
	token, _ := answer.Store.Token(c.TokenHash[:])
	return &hizov1.WhoAmIResponse{
		Principal: c.Name, Roles: c.Roles, Method: c.Method, ExpiresUnix: c.Expires / 1000, MaxExpiresUnix: c.MaxExpires / 1000,
		ClusterId: fmt.Sprintf("%x", answer.Cluster.ID), Issuer: c.Issuer, Binding: c.Binding, Claims: c.Claims,
		IssuedUnix: token.Issued / 1000,
	}
}
