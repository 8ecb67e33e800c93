package api

import (
	"context"
	"net/netip"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Login logs a user in by password.
func (s *authService) Login(ctx context.Context, req *hizov1.LoginRequest) (*hizov1.LoginResponse, error) {
	account, err := user(req.GetUser())
	if err != nil {
		return nil, err
	}
	ttl, err := lifetime(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	password := req.GetPassword()
	defer clear(password)
	return s.gate.Login(ctx, &gate.Login{
		Account: account, Method: gate.MethodPassword, TTL: ttl,
		Prove: func(ctx context.Context, r *gate.Round) (bool, error) {
			r.DependOn(fsm.ObjUser(account.Name))
			hash, err := s.passwords.hashOf(r.View, account.Name)
			if err != nil {
				return false, err
			}
			if from := gate.ClientAddr(ctx); !s.regulars.Has(from) {
				return s.verifyForStranger(ctx, from, hash, password)
			}
			return s.passwords.hasher.Verify(ctx, hash, password)
		},
	})
}

// verifyForStranger checks a password if the client's network has processor time left. Only wrong passwords are charged.
func (s *authService) verifyForStranger(ctx context.Context, from netip.Addr, hash string, password []byte) (bool, error) {
	if !s.guesses.Allows(from) {
		return false, apierror.RateLimited(20 * time.Second)
	}
	right, err := s.passwords.hasher.VerifyForStranger(ctx, limit.Network(from), hash, password)
	if err == nil && !right {
		s.guesses.Charge(from, limit.CostPassword)
	}
	return right, err
}
