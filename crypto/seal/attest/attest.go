// Package attest proves to another machine that a node's keys were generated in a TPM 2.0 and can't
// leave it.
//
//	vendor's certificate ─signs→ endorsement key (EK) ─same TPM→ attestation key (AK)
//	AK ─certifies→ identity key, wrapping key
//
// The verifier sends a nonce, and the prover responds with Evidence. The Evidence proves that the
// vendor certified the EK, and that the AK certified the node's keys. The verifier then checks that
// the EK and the AK are in the same TPM. It encrypts a secret that only a TPM with both keys can
// decrypt (TPM 2.0 Library, Part 1, "Credential Protection").
//
// Neither side stores anything, so an interrupted attestation is simply restarted.
package attest

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// Prover produces the attestation of a node's keys. It is either a local TPM-backed seal or a
// connection to a node that has a TPM.
type Prover interface {
	// Certify returns the TPM's signed statements about the node's keys. It returns
	// ErrNoCertificate if the TPM has no endorsement key certificate. A nonce longer than 32 bytes
	// is an error. Certify also returns errors from the device or the connection.
	Certify(ctx context.Context, nonce []byte) (Evidence, error)
	// Activate decrypts the secret in c. It returns ErrNoCertificate if the TPM has no endorsement
	// key certificate, and an error if c is for another TPM or attestation key. It passes on errors
	// from the device or the connection.
	Activate(ctx context.Context, c Credential) ([]byte, error)
}

// Evidence holds a TPM's signed statements about a node's keys. It contains no secrets. The TPM
// structures in its fields are defined in the TPM 2.0 Library, Part 2.
type Evidence struct {
	Certificate        []byte // endorsement key certificate, in DER
	AttestationKey     []byte // public part of the attestation key (TPMT_PUBLIC)
	Identity, Wrapping CertifiedKey
}

// CertifiedKey is the result of TPM2_Certify for one key.
type CertifiedKey struct {
	Public    []byte // public part of the certified key (TPMT_PUBLIC)
	Statement []byte // the TPM's statement that it holds the key (TPMS_ATTEST)
	Signature []byte // the attestation key's signature over Statement (TPMT_SIGNATURE)
}

// Credential is an encrypted secret that only one specific TPM can decrypt, and only while that TPM
// holds a specific attestation key.
type Credential struct {
	Blob []byte // content of TPM2B_ID_OBJECT
	Seed []byte // content of TPM2B_ENCRYPTED_SECRET
}

var (
	// ErrNoCertificate means that the TPM has no endorsement key certificate.
	ErrNoCertificate = errors.New(
		"the TPM holds no certificate for an RSA-2048 or P-256 endorsement key; many virtual TPMs have none")
	// ErrVendor means that the certificate is not a supported endorsement key certificate from a
	// trusted vendor.
	ErrVendor = errors.New("the TPM is not certified by a trusted vendor")
	// ErrKey means that an attested key is not the expected key, or that a copy of the key could
	// exist outside the TPM.
	ErrKey = errors.New("a key is not bound to the TPM")
	// ErrStatement means that the TPM's signed statement about a key is forged, replayed, or about
	// a different key.
	ErrStatement = errors.New("the TPM's statement does not verify")
	// ErrCredential means that the prover failed to decrypt the Credential. Without that step,
	// there is no proof that the Evidence comes from the TPM that the vendor certified.
	ErrCredential = errors.New("the node did not show that its keys are in the TPM of the certificate")
)

// endorsementKey returns the TPM template for the given endorsement key (TCG EK Credential Profile,
// templates L-1 and L-2). It also returns the key's public area, which is the template with the
// public key filled in.
func endorsementKey(public crypto.PublicKey) (template, area tpm2.TPMTPublic, err error) {
	switch key := public.(type) {
	case *rsa.PublicKey:
		if key.N.BitLen() == 2048 && key.E == 65537 {
			area = tpm2.RSAEKTemplate
			area.Unique = tpm2.NewTPMUPublicID(tpm2.TPMAlgRSA, &tpm2.TPM2BPublicKeyRSA{Buffer: key.N.Bytes()})
			return tpm2.RSAEKTemplate, area, nil
		}
	case *ecdsa.PublicKey:
		if b, err := key.Bytes(); err == nil && key.Curve == elliptic.P256() {
			area = tpm2.ECCEKTemplate
			area.Unique = point(b[1:33], b[33:])
			return tpm2.ECCEKTemplate, area, nil
		}
	}
	return template, area, fmt.Errorf("%w: the key of its certificate is neither RSA-2048 nor P-256", ErrVendor)
}

func point(x, y []byte) tpm2.TPMUPublicID {
	return tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{
		X: tpm2.TPM2BECCParameter{Buffer: x}, Y: tpm2.TPM2BECCParameter{Buffer: y},
	})
}
