// Package identity defines the signature algorithms for identity keys. Each node has an identity
// key, with which it authenticates to other nodes and signs audit checkpoints, clock readings and
// reports.
//
// A signature does not name its algorithm. The algorithm follows from the signer's public key,
// which is stored as a PKIX SubjectPublicKeyInfo (RFC 5280, section 4.1.2.7). Each key type has
// exactly one algorithm, so a forger can't choose a weaker one.
package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// Algorithm describes how one kind of identity key signs.
type Algorithm struct {
	Level uint32      // lowest cluster feature level at which members may use this algorithm
	Hash  crypto.Hash // hash applied to the message before signing; 0 if the key signs the message directly
	TLS   tls.SignatureScheme
	X509  x509.SignatureAlgorithm

	fits func(crypto.PublicKey) bool
}

// algorithms returns all supported algorithms. When you add an entry, give it a new cluster feature
// level (Level), so that the algorithm is not used until every member supports it. Never change or
// remove an entry, because stored checkpoints and logs depend on it.
func algorithms() []Algorithm {
	return []Algorithm{
		{
			Level: 1, Hash: crypto.SHA256, TLS: tls.ECDSAWithP256AndSHA256, X509: x509.ECDSAWithSHA256,
			fits: onCurve(elliptic.P256()),
		},
	}
}

func onCurve(curve elliptic.Curve) func(crypto.PublicKey) bool {
	return func(public crypto.PublicKey) bool {
		key, ok := public.(*ecdsa.PublicKey)
		return ok && key.Curve == curve
	}
}

var (
	// ErrAlgorithm means that a key is malformed, or has an algorithm that this build does not
	// support.
	ErrAlgorithm = errors.New("this build does not know the algorithm of the identity key; if a newer release made the key, install that release")
	// ErrSignature means that a signature is not valid for the key and the message.
	ErrSignature = errors.New("the signature does not verify")
)

// Of returns the signature algorithm for a public key, or ErrAlgorithm if the key is unsupported.
// The only supported algorithm is ECDSA on P-256 with SHA-256 (FIPS 186-5).
func Of(public crypto.PublicKey) (Algorithm, error) {
	for _, a := range algorithms() {
		if a.fits(public) {
			return a, nil
		}
	}
	return Algorithm{}, ErrAlgorithm
}

// Parse decodes a DER SubjectPublicKeyInfo (RFC 5280, section 4.1.2.7). It returns ErrAlgorithm if
// the key is malformed or unsupported.
func Parse(pkix []byte) (crypto.PublicKey, Algorithm, error) {
	public, err := x509.ParsePKIXPublicKey(pkix)
	if err != nil {
		return nil, Algorithm{}, fmt.Errorf("%w (%w)", ErrAlgorithm, err)
	}
	a, err := Of(public)
	return public, a, err
}

// Sign signs a message. Pass the message itself, not its digest. An ECDSA signature is in ASN.1 DER
// (RFC 3279, section 2.2.3). Sign returns ErrAlgorithm for an unsupported key, or the signer's
// error.
func Sign(signer crypto.Signer, message []byte) ([]byte, error) {
	a, err := Of(signer.Public())
	if err != nil {
		return nil, err
	}
	return crypto.SignMessage(signer, rand.Reader, message, a.Hash)
}

// Verify checks a signature created by Sign. The `pkix` argument is the signer's public key, as a
// DER SubjectPublicKeyInfo. Verify returns ErrAlgorithm if Parse rejects the key, and ErrSignature
// if the signature is invalid.
func Verify(pkix, message, signature []byte) error {
	public, a, err := Parse(pkix)
	if err != nil {
		return err
	}
	if (&x509.Certificate{PublicKey: public}).CheckSignature(a.X509, message, signature) != nil {
		return ErrSignature
	}
	return nil
}
