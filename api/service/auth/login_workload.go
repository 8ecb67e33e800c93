package auth

import (
	"context"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/login"
)

// The credential checks are in package login, so that SecretService.Start can share them.

// LoginToken authenticates a workload with a JWT from an identity provider.
func (s *Service) LoginToken(ctx context.Context, req *hizov1.LoginTokenRequest) (*hizov1.LoginResponse, error) {
	l, err := login.WithJWT(s.federation, req)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, l)
}

// LoginSPIFFE authenticates a workload with the X.509-SVID of its connection.
func (s *Service) LoginSPIFFE(ctx context.Context, req *hizov1.LoginSPIFFERequest) (*hizov1.LoginResponse, error) {
	l, err := login.WithSVID(ctx, s.federation, req)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, l)
}

// LoginWorkload authenticates a workload with a secret ID.
func (s *Service) LoginWorkload(ctx context.Context, req *hizov1.LoginWorkloadRequest) (*hizov1.LoginResponse, error) {
	l, err := login.WithSecretID(req)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, l)
}

// LoginCertificate authenticates the owner of the key in the connection's client certificate.
func (s *Service) LoginCertificate(
	ctx context.Context, req *hizov1.LoginCertificateRequest,
) (*hizov1.LoginResponse, error) {
	l, err := login.WithCertificate(ctx, req)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, l)
}
