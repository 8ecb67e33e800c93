// Package auth implements AuthService, which issues, renews and revokes access tokens, and enrolls
// users. The credentials of jobs are checked in api/internal/login. Browser logins are in the
// packages passkey and sso.
package auth

import (
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/transport/limit"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate           *gate.Gate
	Passwords      *account.Passwords
	Federation     *federation.Federation
	KnownNetworks  *limit.KnownNetworks // networks with a recent login
	PasswordBudget *limit.Budget        // CPU budget for failed logins from networks without a recent login
}

// Service implements hizov1.AuthServiceServer.
type Service struct {
	hizov1.UnimplementedAuthServiceServer
	gate           *gate.Gate
	passwords      *account.Passwords
	knownNetworks  *limit.KnownNetworks
	passwordBudget *limit.Budget
	federation     *federation.Federation
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:           c.Gate,
		passwords:      c.Passwords,
		federation:     c.Federation,
		knownNetworks:  c.KnownNetworks,
		passwordBudget: c.PasswordBudget,
	}
}
