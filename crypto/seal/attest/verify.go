package attest

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// Expected is what an attestation is verified against. All fields are required.
type Expected struct {
	Identity crypto.PublicKey // the identity key that the cluster has recorded for the node
	Roots    *x509.CertPool   // trusted vendor CAs, one of which must have issued the TPM's certificate
	Now      time.Time
}

// Result describes an attested TPM, according to its endorsement key certificate.
type Result struct {
	Manufacturer, Model, Version string
	EndorsementKey               [32]byte          // SHA-256 of the PKIX-encoded key; identifies the TPM permanently
	Issuer                       *x509.Certificate // the CA in Expected.Roots that issued the certificate
}

// maxPart is the maximum size of each field of Evidence, in bytes. Real certificates are less than
// half as large.
const maxPart = 4 << 10

// Verify checks that the node's identity key (want.Identity) and its HMAC wrapping key were
// generated in the same TPM and cannot be exported. It also checks that the TPM comes from a
// trusted vendor. The prover p is not trusted, and each field of its Evidence is limited to 4 KiB.
//
// It returns ErrVendor, ErrKey, ErrStatement, ErrCredential, or the error of p.
func Verify(ctx context.Context, p Prover, want Expected) (Result, error) {
	nonce, secret := make([]byte, 32), make([]byte, 32)
	rand.Read(nonce)
	rand.Read(secret)
	evidence, err := p.Certify(ctx, nonce)
	if err != nil {
		return Result{}, err
	}
	result, credential, err := evidence.challenge(want, nonce, secret)
	if err != nil {
		return Result{}, err
	}
	decrypted, err := p.Activate(ctx, credential)
	if err != nil {
		return Result{}, fmt.Errorf("%w: %w", ErrCredential, err)
	}
	if subtle.ConstantTimeCompare(decrypted, secret) != 1 {
		return Result{}, ErrCredential
	}
	return result, nil
}

// challenge verifies the evidence, and encrypts the given secret so that only the attested TPM can
// decrypt it. The caller must not trust the Result until the prover has decrypted the secret.
func (e Evidence) challenge(want Expected, nonce, secret []byte) (result Result, c Credential, err error) {
	result, public, err := checkCertificate(e.Certificate, want)
	if err != nil {
		return result, c, fmt.Errorf("%w: %w", ErrVendor, err)
	}
	if err := e.checkKeys(want.Identity, nonce); err != nil {
		return result, c, err
	}
	_, area, err := endorsementKey(public)
	if err != nil {
		return result, c, err
	}
	key, err := tpm2.ImportEncapsulationKey(&area)
	if err != nil {
		return result, c, err
	}
	c.Blob, c.Seed, err = tpm2.CreateCredential(rand.Reader, key, nameOf(e.AttestationKey), secret)
	return result, c, err
}

func (e Evidence) checkKeys(identity crypto.PublicKey, nonce []byte) error {
	area, err := parseBoundKey(e.AttestationKey)
	if err != nil {
		return fmt.Errorf("attestation key: %w", err)
	}
	// The attestation key must have the TPM attribute "restricted". A restricted key signs only
	// statements that the TPM itself produced, so the prover can't forge a statement.
	signer, ok := ecdsaKey(area)
	if !ok || !area.ObjectAttributes.Restricted {
		return fmt.Errorf("attestation key: %w: it is not a restricted ECDSA key", ErrKey)
	}
	if area, err = e.Identity.check(signer, nonce); err != nil {
		return fmt.Errorf("identity key: %w", err)
	}
	if key, ok := ecdsaKey(area); !ok || !key.Equal(identity) {
		return fmt.Errorf("identity key: %w: the TPM holds another key than the member's", ErrKey)
	}
	if area, err = e.Wrapping.check(signer, nonce); err != nil {
		return fmt.Errorf("wrapping key: %w", err)
	}
	if area.Type != tpm2.TPMAlgKeyedHash {
		return fmt.Errorf("wrapping key: %w: it is not an HMAC key", ErrKey)
	}
	return nil
}

// check verifies that the attestation key (signer) has certified k for this nonce, and returns k's
// public area (TPM 2.0 Library, Part 3, TPM2_Certify).
func (k CertifiedKey) check(signer *ecdsa.PublicKey, nonce []byte) (*tpm2.TPMTPublic, error) {
	if !k.signedBy(signer) {
		return nil, fmt.Errorf("%w: the attestation key has not signed it", ErrStatement)
	}
	statement, ok := parse[tpm2.TPMSAttest](k.Statement)
	if !ok || statement.Magic != tpm2.TPMGeneratedValue {
		return nil, fmt.Errorf("%w: the TPM has not made it", ErrStatement)
	}
	if !bytes.Equal(statement.ExtraData.Buffer, nonce) {
		return nil, fmt.Errorf("%w: it is for another nonce", ErrStatement)
	}
	if about, err := statement.Attested.Certify(); err != nil || !bytes.Equal(about.Name.Buffer, nameOf(k.Public)) {
		return nil, fmt.Errorf("%w: it is not about this key", ErrStatement)
	}
	return parseBoundKey(k.Public)
}

func (k CertifiedKey) signedBy(signer *ecdsa.PublicKey) bool {
	signature, ok := parse[tpm2.TPMTSignature](k.Signature)
	if !ok {
		return false
	}
	s, err := signature.Signature.ECDSA()
	digest := sha256.Sum256(k.Statement)
	return err == nil && s.Hash == tpm2.TPMAlgSHA256 &&
		ecdsa.Verify(signer, digest[:], new(big.Int).SetBytes(s.SignatureR.Buffer),
			new(big.Int).SetBytes(s.SignatureS.Buffer))
}

// parseBoundKey parses the public area of a signing or HMAC key, and checks that the TPM generated
// the key and can't export it.
func parseBoundKey(public []byte) (*tpm2.TPMTPublic, error) {
	area, ok := parse[tpm2.TPMTPublic](public)
	if !ok || area.NameAlg != tpm2.TPMAlgSHA256 {
		return nil, fmt.Errorf("%w: its description is unreadable", ErrKey)
	}
	switch a := area.ObjectAttributes; {
	case !a.FixedTPM || !a.FixedParent:
		return nil, fmt.Errorf("%w: it can be copied into or out of the TPM", ErrKey)
	case !a.SensitiveDataOrigin:
		return nil, fmt.Errorf("%w: it was made outside the TPM", ErrKey)
	case !a.SignEncrypt || a.Decrypt:
		return nil, fmt.Errorf("%w: it was made for another purpose", ErrKey)
	}
	return area, nil
}

func ecdsaKey(area *tpm2.TPMTPublic) (*ecdsa.PublicKey, bool) {
	public, err := tpm2.Pub(*area)
	key, ok := public.(*ecdsa.PublicKey)
	return key, err == nil && ok
}

// nameOf returns the TPM name of a key whose name algorithm is SHA-256. The name is a hash of the
// key's public area, which includes the key's attributes.
func nameOf(public []byte) []byte {
	sum := sha256.Sum256(public)
	return append(binary.BigEndian.AppendUint16(nil, uint16(tpm2.TPMAlgSHA256)), sum[:]...)
}

func parse[T tpm2.Marshallable, P interface {
	*T
	tpm2.Unmarshallable
}](b []byte) (*T, bool) {
	if len(b) > maxPart {
		return nil, false
	}
	v, err := tpm2.Unmarshal[T, P](b)
	return v, err == nil
}

// Object identifiers of RFC 5280 and of the TCG EK Credential Profile.
const (
	oidAltName      = "2.5.29.17"
	oidManufacturer = "2.23.133.2.1"
	oidModel        = "2.23.133.2.2"
	oidVersion      = "2.23.133.2.3"
)

// checkCertificate verifies an endorsement key certificate, and returns its attributes and its key.
func checkCertificate(der []byte, want Expected) (Result, crypto.PublicKey, error) {
	if want.Roots == nil { // with a nil pool, x509 would wrongly trust the system's root CAs
		return Result{}, nil, errors.New("no vendor is trusted")
	}
	if len(der) > maxPart {
		return Result{}, nil, errors.New("its certificate is too large")
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return Result{}, nil, errors.New("its certificate is unreadable")
	}
	names := tpmNames(cert)
	if cert.IsCA || names[oidManufacturer] == "" {
		return Result{}, nil, errors.New("its certificate is not that of an endorsement key")
	}
	// tpmNames has already parsed the subject alternative name extension, which holds directory
	// names that package x509 does not support. Mark this critical extension as handled, or
	// cert.Verify would reject the certificate.
	cert.UnhandledCriticalExtensions = slices.DeleteFunc(cert.UnhandledCriticalExtensions,
		func(id asn1.ObjectIdentifier) bool { return id.String() == oidAltName })
	chains, err := cert.Verify(x509.VerifyOptions{
		Roots: want.Roots, CurrentTime: want.Now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return Result{}, nil, fmt.Errorf("its certificate names the issuer %.200q: %w", cert.Issuer.String(), err)
	}
	return Result{
		Manufacturer: names[oidManufacturer], Model: names[oidModel], Version: names[oidVersion],
		EndorsementKey: sha256.Sum256(cert.RawSubjectPublicKeyInfo), Issuer: chains[0][len(chains[0])-1],
	}, cert.PublicKey, nil
}

// tpmNames parses the directory names in a certificate's subject alternative name extension. It
// returns their attributes, keyed by object identifier.
func tpmNames(cert *x509.Certificate) map[string]string {
	i := slices.IndexFunc(cert.Extensions, func(e pkix.Extension) bool { return e.Id.String() == oidAltName })
	if i < 0 {
		return nil
	}
	var names []asn1.RawValue
	if _, err := asn1.Unmarshal(cert.Extensions[i].Value, &names); err != nil {
		return nil
	}
	found := map[string]string{}
	for _, name := range names {
		var directory pkix.RDNSequence
		if _, err := asn1.UnmarshalWithParams(name.FullBytes, &directory, "explicit,tag:4"); err != nil {
			continue
		}
		for _, attribute := range slices.Concat(directory...) {
			found[attribute.Type.String()], _ = attribute.Value.(string)
		}
	}
	return found
}
