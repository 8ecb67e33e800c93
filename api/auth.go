package api

import (
	"crypto/sha256"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/limit"
)

// authService gives tokens to callers who prove who they are, and takes tokens back. Each method of login has a file.
type authService struct {
	hizov1.UnimplementedAuthServiceServer
	gate       *gate.Gate
	passwords  *passwords
	regulars   *limit.Regulars
	guesses    *limit.Budget
	federation *federation.Federation
}

// clientKeySize is the length of the random key by which a login that works only once recognises its own retries.
const clientKeySize = 32

// clientKey returns the hash of a client key.
func clientKey(key []byte) ([]byte, error) {
	if len(key) != clientKeySize {
		return nil, apierror.Invalid("client_key", "send %d random bytes, the same over all retries of one login", clientKeySize)
	}
	sum := sha256.Sum256(key)
	return sum[:], nil
}
