package seal

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
)

// Fingerprint returns the SHA-256 of an identity key's DER SubjectPublicKeyInfo (RFC 5280,
// section 4.1.2.7), as 64 hex digits. It returns an error if crypto/x509 can't encode the key.
func Fingerprint(identity crypto.Signer) (string, error) {
	der, err := x509.MarshalPKIXPublicKey(identity.Public())
	if err != nil {
		return "", fmt.Errorf("identity key: %w", err)
	}
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:]), nil
}

// CheckIdentity checks that the identity key has the expected Fingerprint. It returns ErrIdentity
// if the key is nil or has a different fingerprint, and passes on any error from Fingerprint.
func CheckIdentity(identity crypto.Signer, want string) error {
	if identity == nil {
		return fmt.Errorf("%w (it has no identity key)", ErrIdentity)
	}
	got, err := Fingerprint(identity)
	if err == nil && got != want {
		return fmt.Errorf("%w (it has the key %s)", ErrIdentity, got)
	}
	return err
}
