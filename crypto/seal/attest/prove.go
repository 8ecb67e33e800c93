package attest

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
)

// These are the standard TPM handles at which vendors and installers store endorsement keys and
// their certificates (TCG EK Credential Profile, and the TCG's registry of reserved handles).
const (
	certificateRSA  tpm2.TPMHandle = 0x01c00002
	certificateP256 tpm2.TPMHandle = 0x01c0000a
	endorsementRSA  tpm2.TPMHandle = 0x81010001
)

// errTooLarge means that a request is larger than any that a legitimate verifier sends. Such
// requests never reach the TPM.
var errTooLarge = errors.New("the request for a proof is too large")

// attestationTemplate returns the template of the attestation key. A TPM always derives the same
// key from this template, so the key need not stay loaded between Certify and Activate. The
// template's Unique field makes the key specific to Hizo. As a result, Activate can't be used to
// decrypt credentials meant for other programs.
func attestationTemplate() tpm2.TPMTPublic {
	return tpm2.TPMTPublic{
		Type: tpm2.TPMAlgECC, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{
			FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, NoDA: true,
			Restricted: true, SignEncrypt: true,
		},
		Parameters: tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{
			CurveID: tpm2.TPMECCNistP256,
			Scheme: tpm2.TPMTECCScheme{
				Scheme:  tpm2.TPMAlgECDSA,
				Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA, &tpm2.TPMSSigSchemeECDSA{HashAlg: tpm2.TPMAlgSHA256}),
			},
		}),
		Unique: point([]byte("hizo/attestation/v1"), nil),
	}
}

// Certify implements Prover.Certify for two keys that are loaded in the TPM (TPM 2.0 Library, Part
// 3, TPM2_Certify). The caller needs exclusive use of t. The errors are those of Prover.Certify.
func Certify(t transport.TPM, identity, wrapping tpm2.AuthHandle, nonce []byte) (e Evidence, err error) {
	if len(nonce) > 32 {
		return e, errTooLarge
	}
	cert, err := readCertificate(t)
	if err != nil {
		return e, err
	}
	signer, public, err := derive(t, attestationTemplate())
	if err != nil {
		return e, err
	}
	defer flush(t, signer.Handle)
	e.Certificate, e.AttestationKey = cert.Raw, public
	if e.Identity, err = certify(t, signer, identity, nonce); err != nil {
		return e, fmt.Errorf("certify the identity key: %w", err)
	}
	if e.Wrapping, err = certify(t, signer, wrapping, nonce); err != nil {
		return e, fmt.Errorf("certify the wrapping key: %w", err)
	}
	return e, nil
}

func certify(t transport.TPM, signer, key tpm2.AuthHandle, nonce []byte) (CertifiedKey, error) {
	public, err := tpm2.ReadPublic{ObjectHandle: key.Handle}.Execute(t)
	if err != nil {
		return CertifiedKey{}, err
	}
	r, err := tpm2.Certify{
		ObjectHandle: key, SignHandle: signer, QualifyingData: tpm2.TPM2BData{Buffer: nonce},
		InScheme: tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
	}.Execute(t)
	if err != nil {
		return CertifiedKey{}, err
	}
	return CertifiedKey{
		Public: public.OutPublic.Bytes(), Statement: r.CertifyInfo.Bytes(), Signature: tpm2.Marshal(r.Signature),
	}, nil
}

// Activate implements Prover.Activate (TPM 2.0 Library, Part 3, TPM2_ActivateCredential). The
// caller needs exclusive use of t. In addition to the errors of Prover.Activate, it returns
// ErrVendor for an unsupported endorsement key, and an error if c is larger than 512 bytes.
func Activate(t transport.TPM, c Credential) ([]byte, error) {
	if len(c.Blob)+len(c.Seed) > 512 {
		return nil, errTooLarge
	}
	return activate(t, attestationTemplate(), c)
}

func activate(t transport.TPM, template tpm2.TPMTPublic, c Credential) ([]byte, error) {
	endorsement, err := loadEndorsementKey(t)
	if err != nil {
		return nil, err
	}
	if endorsement.Handle != endorsementRSA {
		defer flush(t, endorsement.Handle)
	}
	signer, _, err := derive(t, template)
	if err != nil {
		return nil, err
	}
	defer flush(t, signer.Handle)
	session, _, err := tpm2.PolicySession(t, tpm2.TPMAlgSHA256, 16)
	if err != nil {
		return nil, err
	}
	defer flush(t, session.Handle())
	_, err = tpm2.PolicySecret{
		AuthHandle: tpm2.TPMRHEndorsement, PolicySession: session.Handle(), NonceTPM: session.NonceTPM(),
	}.Execute(t)
	if err != nil {
		return nil, err
	}
	endorsement.Auth = session
	r, err := tpm2.ActivateCredential{
		ActivateHandle: signer, KeyHandle: endorsement,
		CredentialBlob: tpm2.TPM2BIDObject{Buffer: c.Blob}, Secret: tpm2.TPM2BEncryptedSecret{Buffer: c.Seed},
	}.Execute(t)
	if err != nil {
		return nil, fmt.Errorf("activate the credential: %w", err)
	}
	return r.CertInfo.Buffer, nil
}

// loadEndorsementKey returns the endorsement key that matches the TPM's certificate. It prefers a
// copy that is persisted in the TPM, because deriving an RSA key is slow.
func loadEndorsementKey(t transport.TPM) (tpm2.AuthHandle, error) {
	cert, err := readCertificate(t)
	if err != nil {
		return tpm2.AuthHandle{}, err
	}
	template, area, err := endorsementKey(cert.PublicKey)
	if err != nil {
		return tpm2.AuthHandle{}, err
	}
	stored, err := tpm2.ReadPublic{ObjectHandle: endorsementRSA}.Execute(t)
	if err == nil && bytes.Equal(stored.OutPublic.Bytes(), tpm2.Marshal(area)) {
		return tpm2.AuthHandle{Handle: endorsementRSA, Name: stored.Name}, nil
	}
	key, _, err := derive(t, template)
	return key, err
}

// derive creates a primary key from the template in the TPM's endorsement hierarchy, and returns
// the key's handle and public area. The caller must free the handle with flush.
func derive(t transport.TPM, template tpm2.TPMTPublic) (tpm2.AuthHandle, []byte, error) {
	r, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(template)}.Execute(t)
	if errors.Is(err, tpm2.TPMRCBadAuth) {
		err = errors.New("the TPM's endorsement hierarchy has a password; remove it for the proof: tpm2_changeauth -c endorsement -p file:OLD")
	}
	if err != nil {
		return tpm2.AuthHandle{}, nil, err
	}
	return tpm2.AuthHandle{Handle: r.ObjectHandle, Name: r.Name, Auth: tpm2.PasswordAuth(nil)}, r.OutPublic.Bytes(), nil
}

// flush frees an object or session slot in the TPM. It ignores errors: flushing fails only if the
// connection is lost, and the next TPM command reports that.
func flush(t transport.TPM, h tpm2.TPMHandle) { _, _ = tpm2.FlushContext{FlushHandle: h}.Execute(t) }

// readCertificate reads the endorsement key certificate. It prefers the P-256 certificate, because
// a TPM derives that key much faster than an RSA key.
func readCertificate(t transport.TPM) (*x509.Certificate, error) {
	for _, index := range []tpm2.TPMHandle{certificateP256, certificateRSA} {
		b, err := readIndex(t, index)
		if errors.Is(err, tpm2.TPMRCHandle) || errors.Is(err, tpm2.TPMRCNVUninitialized) {
			continue
		}
		// Parse the outer ASN.1 value to find where the certificate ends, because padding can
		// follow it in the TPM's storage.
		var der asn1.RawValue
		if err == nil {
			_, err = asn1.Unmarshal(b, &der)
		}
		if err != nil {
			return nil, fmt.Errorf("read the TPM's certificate: %w", err)
		}
		return x509.ParseCertificate(der.FullBytes)
	}
	return nil, ErrNoCertificate
}

func readIndex(t transport.TPM, index tpm2.TPMHandle) ([]byte, error) {
	const chunk = 512 // a read size that every TPM supports
	about, err := tpm2.NVReadPublic{NVIndex: index}.Execute(t)
	if err != nil {
		return nil, err
	}
	public, err := about.NVPublic.Contents()
	if err != nil {
		return nil, err
	}
	named := tpm2.NamedHandle{Handle: index, Name: about.NVName}
	var b []byte
	for at, size := 0, int(public.DataSize); at < size; at += chunk {
		r, err := tpm2.NVRead{
			AuthHandle: named, NVIndex: named, Offset: uint16(at), Size: uint16(min(chunk, size-at)),
		}.Execute(t)
		if err != nil {
			return nil, err
		}
		b = append(b, r.Data.Buffer...)
	}
	return b, nil
}
