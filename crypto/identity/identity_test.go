package identity_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"testing"

	"github.com/hizo/hizo/crypto/identity"
)

// Stored signatures are ASN.1-encoded ECDSA over SHA-256. A signature in that format by a key on an
// unsupported curve must be rejected.
func TestOnlyKeysOfTheTableSign(t *testing.T) {
	message := []byte("checkpoint")
	digest := sha256.Sum256(message)
	for curve, want := range map[elliptic.Curve]error{elliptic.P256(): nil, elliptic.P224(): identity.ErrAlgorithm} {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		pkix, err1 := x509.MarshalPKIXPublicKey(key.Public())
		stored, err2 := ecdsa.SignASN1(rand.Reader, key, digest[:])
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		name := curve.Params().Name
		if err := identity.Verify(pkix, message, stored); !errors.Is(err, want) {
			t.Errorf("%s: verify: %v, want %v", name, err, want)
		}
		if identity.Verify(pkix, []byte("another"), stored) == nil ||
			identity.Verify(pkix[1:], message, stored) == nil {
			t.Errorf("%s: the signature verifies for another message, or with an unreadable key", name)
		}
		signature, err := identity.Sign(key, message)
		if !errors.Is(err, want) || err == nil && !ecdsa.VerifyASN1(&key.PublicKey, digest[:], signature) {
			t.Errorf("%s: sign: %x, %v, want %v", name, signature, err, want)
		}
	}
}
