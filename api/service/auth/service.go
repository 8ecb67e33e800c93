// Package auth implements AuthService, which issues, renews and revokes access tokens, and enrolls
// users. Each login method has a file: password, client certificate, secret ID, and JWT or SPIFFE.
// Browser logins are in the packages passkey and sso.
package auth

import (
	"crypto/sha256"

	"github.com/hizo/hizo/api/apierror"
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

// clientKeySize is the length in bytes of a client key. A client sends the same random key with
// every retry of a login, so that it can retry with a single-use credential.
const clientKeySize = 32

// clientKey returns the hash of a client key.
func clientKey(key []byte) ([]byte, error) {
	if len(key) != clientKeySize {
		return nil, apierror.Invalid("client_key", "send %d random bytes, the same over all retries of one login",
			clientKeySize)
	}
	sum := sha256.Sum256(key)
	return sum[:], nil
}
