package attest

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/hizo/hizo/crypto/seal/attest/attesttest"
	"github.com/hizo/hizo/crypto/seal/swtpm"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// machine is a Prover backed by swtpm. Tests simulate a forger by modifying a copy of it.
type machine struct {
	tpm                transport.TPM
	identity, wrapping tpm2.AuthHandle
	want               Expected

	edit     func(e *Evidence, nonce []byte)
	activate func(Credential) ([]byte, error)
}

// newMachine starts a TPM with a node's two keys. If vendor is nil, the TPM has no endorsement key
// certificate.
func newMachine(t testing.TB, vendor *attesttest.Vendor) *machine {
	dir, roots := t.TempDir(), x509.NewCertPool()
	if vendor != nil {
		vendor.Manufacture(t, dir)
		roots.AddCert(vendor.Certificate)
	}
	chip := must(swtpm.Start(dir))
	conn := must(net.Dial("unix", chip.Socket))
	t.Cleanup(func() { conn.Close(); chip.Close() })
	m := &machine{tpm: transport.FromReadWriter(conn), want: Expected{Roots: roots, Now: time.Now().Add(time.Minute)}}
	m.setIdentity(m.create(signingTemplate(), nil))
	m.wrapping = m.create(hmacTemplate(), nil)
	return m
}

func (m *machine) Certify(_ context.Context, nonce []byte) (Evidence, error) {
	e, err := Certify(m.tpm, m.identity, m.wrapping, nonce)
	if m.edit != nil && err == nil {
		m.edit(&e, nonce)
	}
	return e, err
}

func (m *machine) Activate(_ context.Context, c Credential) ([]byte, error) {
	if m.activate != nil {
		return m.activate(c)
	}
	return Activate(m.tpm, c)
}

func signingTemplate() tpm2.TPMTPublic {
	template := attestationTemplate()
	template.ObjectAttributes.Restricted = false
	return template
}

func hmacTemplate() tpm2.TPMTPublic {
	return tpm2.TPMTPublic{
		Type: tpm2.TPMAlgKeyedHash, NameAlg: tpm2.TPMAlgSHA256, ObjectAttributes: signingTemplate().ObjectAttributes,
		Parameters: tpm2.NewTPMUPublicParms(tpm2.TPMAlgKeyedHash,
			&tpm2.TPMSKeyedHashParms{Scheme: tpm2.TPMTKeyedHashScheme{
				Scheme: tpm2.TPMAlgHMAC, Details: tpm2.NewTPMUSchemeKeyedHash(tpm2.TPMAlgHMAC,
					&tpm2.TPMSSchemeHMAC{HashAlg: tpm2.TPMAlgSHA256}),
			}}),
	}
}

func movable(template tpm2.TPMTPublic) tpm2.TPMTPublic {
	template.ObjectAttributes.FixedTPM, template.ObjectAttributes.FixedParent = false, false
	return template
}

// create creates a persistent key in the TPM. If data is set, it becomes the key material.
// Otherwise the TPM generates the key material.
func (m *machine) create(template tpm2.TPMTPublic, data []byte) tpm2.AuthHandle {
	template.ObjectAttributes.SensitiveDataOrigin = data == nil
	r := must(tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(template),
		InSensitive: tpm2.TPM2BSensitiveCreate{
			Sensitive: &tpm2.TPMSSensitiveCreate{
				Data: tpm2.NewTPMUSensitiveCreate(&tpm2.TPM2BSensitiveData{Buffer: data}),
			},
		}}.Execute(m.tpm))
	return m.persist(tpm2.NamedHandle{Handle: r.ObjectHandle, Name: r.Name})
}

func (m *machine) persist(key tpm2.NamedHandle) tpm2.AuthHandle {
	defer flush(m.tpm, key.Handle)
	h := tpm2.TPMHandle(0x81020000 + len(m.handles(tpm2.TPMHTPersistent)))
	must(tpm2.EvictControl{Auth: tpm2.TPMRHOwner, ObjectHandle: key, PersistentHandle: h}.Execute(m.tpm))
	return tpm2.AuthHandle{Handle: h, Name: key.Name, Auth: tpm2.PasswordAuth(nil)}
}

// imported generates a key in software and imports it into the TPM.
func (m *machine) imported() tpm2.AuthHandle {
	key, area := softwareKey(movable(signingTemplate()))
	parent := m.create(tpm2.ECCSRKTemplate, nil)
	private := tpm2.Marshal(tpm2.New2B(tpm2.TPMTSensitive{
		SensitiveType: tpm2.TPMAlgECC, Sensitive: tpm2.NewTPMUSensitiveComposite(tpm2.TPMAlgECC,
			&tpm2.TPM2BECCParameter{Buffer: must(key.Bytes())}),
	}))
	blob := must(tpm2.Import{
		ParentHandle: parent, ObjectPublic: tpm2.New2B(area), Duplicate: tpm2.TPM2BPrivate{Buffer: private},
	}.Execute(m.tpm))
	r := must(tpm2.Load{ParentHandle: parent, InPublic: tpm2.New2B(area), InPrivate: blob.OutPrivate}.Execute(m.tpm))
	return m.persist(tpm2.NamedHandle{Handle: r.ObjectHandle, Name: r.Name})
}

func (m *machine) handles(kind tpm2.TPMHT) []tpm2.TPMHandle {
	r := must(tpm2.GetCapability{
		Capability: tpm2.TPMCapHandles, Property: uint32(kind) << 24, PropertyCount: 64,
	}.Execute(m.tpm))
	return must(r.CapabilityData.Data.Handles()).Handle
}

func (m *machine) publicKey(key tpm2.AuthHandle) crypto.PublicKey {
	return must(tpm2.Pub(*must(must(tpm2.ReadPublic{ObjectHandle: key.Handle}.Execute(m.tpm)).OutPublic.Contents())))
}

func (m *machine) setIdentity(key tpm2.AuthHandle) {
	m.identity, m.want.Identity = key, m.publicKey(key)
}

// softwareKey generates a key in memory, outside any TPM. It returns the key and a forged TPM
// public area, which claims that the key has the template's attributes.
func softwareKey(template tpm2.TPMTPublic) (*ecdsa.PrivateKey, tpm2.TPMTPublic) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	b := must(key.PublicKey.Bytes())
	template.Unique = point(b[1:33], b[33:])
	return key, template
}

// claim makes m forge its evidence, by presenting a software key as the node's identity key. The
// forgery rewrites the TPM's statement to name the software key, and then calls `sign` to sign the
// modified evidence.
func (m *machine) claim(sign func(*Evidence)) {
	key, area := softwareKey(signingTemplate())
	m.want.Identity = key.Public()
	m.edit = func(e *Evidence, _ []byte) {
		e.Identity.Public = tpm2.Marshal(area)
		statement := must(tpm2.Unmarshal[tpm2.TPMSAttest](e.Identity.Statement))
		must(statement.Attested.Certify()).Name.Buffer = nameOf(e.Identity.Public)
		e.Identity.Statement = tpm2.Marshal(statement)
		sign(e)
	}
}

// signInSoftware replaces the attestation key with a software key that claims the same attributes.
func signInSoftware(e *Evidence) {
	key, area := softwareKey(attestationTemplate())
	e.AttestationKey = tpm2.Marshal(area)
	for _, k := range []*CertifiedKey{&e.Identity, &e.Wrapping} {
		digest := sha256.Sum256(k.Statement)
		r, s, err := ecdsa.Sign(rand.Reader, key, digest[:])
		k.Signature = tpm2.Marshal(tpm2.TPMTSignature{SigAlg: tpm2.TPMAlgECDSA,
			Signature: tpm2.NewTPMUSignature(tpm2.TPMAlgECDSA, &tpm2.TPMSSignatureECC{
				Hash: tpm2.TPMAlgSHA256, SignatureR: tpm2.TPM2BECCParameter{Buffer: must(r, err).Bytes()},
				SignatureS: tpm2.TPM2BECCParameter{Buffer: s.Bytes()},
			})})
	}
}

// signInTPM forges the signatures on the given keys' statements. It has a TPM key sign each
// statement as ordinary data, and presents that TPM key as the attestation key in e.
func (m *machine) signInTPM(template tpm2.TPMTPublic, e *Evidence, keys ...*CertifiedKey) {
	signer, public, err := derive(m.tpm, template)
	e.AttestationKey = must(public, err)
	defer flush(m.tpm, signer.Handle)
	for _, k := range keys {
		hash := must(tpm2.Hash{
			Data: tpm2.TPM2BMaxBuffer{Buffer: k.Statement}, HashAlg: tpm2.TPMAlgSHA256,
			Hierarchy: tpm2.TPMRHEndorsement,
		}.Execute(m.tpm))
		k.Signature = tpm2.Marshal(must(tpm2.Sign{
			KeyHandle: signer, Digest: hash.OutHash, Validation: hash.Validation,
		}.Execute(m.tpm)).Signature)
	}
	m.activate = func(c Credential) ([]byte, error) { return activate(m.tpm, template, c) }
}

// writeIndex stores data in an NV index, as vendors do with certificates.
func (m *machine) writeIndex(index tpm2.TPMHandle, data []byte) {
	must(tpm2.NVDefineSpace{AuthHandle: tpm2.TPMRHOwner, PublicInfo: tpm2.New2B(tpm2.TPMSNVPublic{
		NVIndex: index, NameAlg: tpm2.TPMAlgSHA256, DataSize: uint16(len(data)), Attributes: tpm2.TPMANV{
			OwnerWrite: true, AuthRead: true, NoDA: true,
		},
	})}.Execute(m.tpm))
	name := must(tpm2.NVReadPublic{NVIndex: index}.Execute(m.tpm)).NVName
	must(tpm2.NVWrite{
		AuthHandle: tpm2.TPMRHOwner, NVIndex: tpm2.NamedHandle{Handle: index, Name: name},
		Data: tpm2.TPM2BMaxNVBuffer{Buffer: data},
	}.Execute(m.tpm))
}

// verify runs an attestation, and checks that it leaves nothing loaded in the TPM.
func (m *machine) verify(t *testing.T) (Result, error) {
	t.Helper()
	result, err := Verify(t.Context(), m, m.want)
	if left := slices.Concat(m.handles(tpm2.TPMHTTransient), m.handles(tpm2.TPMHTHMACSession)); len(left) > 0 {
		t.Errorf("left in the TPM: %x", left)
	}
	return result, err
}
