// Package login checks the credentials with which jobs log in: a JWT or X.509-SVID from an identity
// provider, a secret ID, or a client certificate. Its functions validate a request and return a
// gate.Login, to be passed to Gate.Login or Gate.Start.
package login

import (
	"crypto/sha256"

	"github.com/hizo/hizo/api/apierror"
)

// clientKeySize is the length in bytes of a login request's client_key. This random key lets the
// server recognize the same client when it retries a login with a one-time credential.
const clientKeySize = 32

// ClientKey validates the random client_key of a login request, and returns its hash.
func ClientKey(key []byte) ([]byte, error) {
	if len(key) != clientKeySize {
		return nil, apierror.Invalid("client_key", "send %d random bytes, the same over all retries of one login",
			clientKeySize)
	}
	sum := sha256.Sum256(key)
	return sum[:], nil
}
