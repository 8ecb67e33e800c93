package auth

import (
	"context"
	"net/netip"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Login authenticates a user with a password.
func (s *Service) Login(ctx context.Context, req *hizov1.LoginRequest) (*hizov1.LoginResponse, error) {
	principal, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	password := req.GetPassword()
	defer clear(password)
	return s.gate.Login(ctx, &gate.Login{
		Account: principal, Method: gate.MethodPassword, TTL: ttl,
		Verify: func(ctx context.Context, a *gate.Attempt) (bool, error) {
			a.DependOn(fsm.ObjUser(principal.Name))
			hash, err := s.passwords.StoredHash(a.View, principal.Name)
			if err != nil {
				return false, err
			}
			if from := gate.ClientAddr(ctx); !s.knownNetworks.Has(from) {
				return s.verifyThrottled(ctx, from, hash, password)
			}
			return s.passwords.Hasher.Verify(ctx, hash, password)
		},
	})
}

// verifyThrottled checks a password, provided that the client's network has not used up its CPU
// budget for password hashing. Only wrong passwords are charged to that budget.
func (s *Service) verifyThrottled(ctx context.Context, from netip.Addr, hash string, password []byte) (bool, error) {
	if !s.passwordBudget.Allows(from) {
		return false, apierror.RateLimited(20 * time.Second)
	}
	right, err := s.passwords.Hasher.VerifyThrottled(ctx, limit.Network(from), hash, password)
	if err == nil && !right {
		s.passwordBudget.Charge(from, limit.CostPassword)
	}
	return right, err
}
