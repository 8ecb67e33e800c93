package attest

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"github.com/hizo/hizo/crypto/seal/attest/attesttest"
)

func TestProof(t *testing.T) {
	t.Parallel()
	vendor := attesttest.NewVendor(t)
	m := newMachine(t, vendor)
	proves := func(what string, cert *x509.Certificate) {
		t.Helper()
		r, err := m.verify(t)
		if err != nil || r.Model != "swtpm" || r.Manufacturer != "id:00001014" || !r.Issuer.Equal(vendor.Certificate) ||
			r.EndorsementKey != sha256.Sum256(cert.RawSubjectPublicKeyInfo) {
			t.Errorf("%s: %+v, %v", what, r, err)
		}
	}
	cert := must(readCertificate(m.tpm))
	proves("a stored RSA key", cert)

	must(tpm2.EvictControl{Auth: tpm2.TPMRHOwner, ObjectHandle: tpm2.NamedHandle{
		Handle: endorsementRSA, Name: must(loadEndorsementKey(m.tpm)).Name,
	}, PersistentHandle: endorsementRSA}.Execute(m.tpm))
	proves("a derived RSA key", cert)

	key, _, err := derive(m.tpm, tpm2.ECCEKTemplate)
	template := &x509.Certificate{NotBefore: cert.NotBefore, NotAfter: cert.NotAfter, ExtraExtensions: cert.Extensions}
	der := must(x509.CreateCertificate(rand.Reader, template, vendor.Certificate, m.publicKey(must(key, err)),
		vendor.Key))
	flush(m.tpm, key.Handle)
	m.writeIndex(certificateP256, slices.Concat(der, bytes.Repeat([]byte{0xff}, 100)))
	proves("a P-256 key, with padding behind its certificate", must(x509.ParseCertificate(der)))

	must(tpm2.HierarchyChangeAuth{
		AuthHandle: tpm2.TPMRHOwner, NewAuth: tpm2.TPM2BAuth{Buffer: []byte("owner")},
	}.Execute(m.tpm))
	proves("an owner with a password", must(x509.ParseCertificate(der)))

	must(tpm2.HierarchyChangeAuth{
		AuthHandle: tpm2.TPMRHEndorsement, NewAuth: tpm2.TPM2BAuth{Buffer: []byte("other")},
	}.Execute(m.tpm))
	if _, err := m.verify(t); err == nil || !strings.Contains(err.Error(), "endorsement hierarchy has a password") {
		t.Errorf("an endorsement hierarchy with a password: %v", err)
	}
	if _, err := newMachine(t, nil).verify(t); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("a TPM without a certificate: %v", err)
	}
}

func TestForgeries(t *testing.T) {
	t.Parallel()
	vendor := attesttest.NewVendor(t)
	honest, other := newMachine(t, vendor), newMachine(t, vendor)
	for _, c := range []struct {
		name  string
		want  error
		forge func(m *machine)
	}{
		{"none", nil, func(*machine) {}},
		{"unknown vendor of the same name", ErrVendor, func(m *machine) {
			m.want.Roots = x509.NewCertPool()
			m.want.Roots.AddCert(attesttest.NewVendor(t).Certificate)
		}},
		{"expired vendor", ErrVendor, func(m *machine) { m.want.Now = m.want.Now.AddDate(2, 0, 0) }},
		{"the vendor's certificate for a web server", ErrVendor, func(m *machine) {
			cert := must(readCertificate(m.tpm))
			template := &x509.Certificate{
				NotBefore: cert.NotBefore, NotAfter: cert.NotAfter, DNSNames: []string{"example.com"},
			}
			m.edit = func(e *Evidence, _ []byte) {
				e.Certificate = must(x509.CreateCertificate(rand.Reader, template, vendor.Certificate,
					cert.PublicKey, vendor.Key))
			}
		}},
		{"another TPM's certificate, with that TPM's help", ErrCredential, func(m *machine) {
			m.edit = func(e *Evidence, _ []byte) { e.Certificate = must(readCertificate(other.tpm)).Raw }
			m.activate = func(c Credential) ([]byte, error) { return Activate(other.tpm, c) }
		}},
		{"another node's whole proof", ErrKey, func(m *machine) {
			m.tpm, m.identity, m.wrapping = other.tpm, other.identity, other.wrapping
		}},
		{"wrapping key in another TPM", ErrStatement, func(m *machine) {
			m.edit = func(e *Evidence, nonce []byte) { e.Wrapping = must(other.Certify(t.Context(), nonce)).Wrapping }
		}},
		{"replayed evidence", ErrStatement, func(m *machine) {
			var old Evidence
			m.edit = func(e *Evidence, _ []byte) { old = *e }
			must(m.verify(t))
			m.edit = func(e *Evidence, _ []byte) { *e = old }
		}},
		{"replayed secret", ErrCredential, func(m *machine) {
			var old []byte
			m.activate = func(c Credential) ([]byte, error) { old = must(Activate(m.tpm, c)); return old, nil }
			must(m.verify(t))
			m.activate = func(Credential) ([]byte, error) { return old, nil }
		}},
		{"software key, with the statement about a real one", ErrStatement, func(m *machine) {
			key, area := softwareKey(signingTemplate())
			m.want.Identity, m.edit = key.Public(), func(e *Evidence, _ []byte) {
				e.Identity.Public = tpm2.Marshal(area)
			}
		}},
		{"software key, with a changed statement", ErrStatement, func(m *machine) { m.claim(func(*Evidence) {}) }},
		{"software key, with a software attestation key", ErrCredential, func(m *machine) { m.claim(signInSoftware) }},
		{"software key, with an unrestricted attestation key", ErrKey, func(m *machine) {
			m.claim(func(e *Evidence) { m.signInTPM(signingTemplate(), e, &e.Identity, &e.Wrapping) })
		}},
		{"software key, with a statement that was signed as data", ErrStatement, func(m *machine) {
			m.claim(func(e *Evidence) {
				e.Identity.Statement[0] = 0
				m.signInTPM(attestationTemplate(), e, &e.Identity)
			})
		}},
		{"imported identity key", ErrKey, func(m *machine) { m.setIdentity(m.imported()) }},
		{"exportable identity key", ErrKey, func(m *machine) {
			m.setIdentity(m.create(movable(signingTemplate()), nil))
		}},
		{"exportable wrapping key", ErrKey, func(m *machine) { m.wrapping = m.create(movable(hmacTemplate()), nil) }},
		{"wrapping key of known bytes", ErrKey, func(m *machine) {
			m.wrapping = m.create(hmacTemplate(), []byte("known"))
		}},
		{"no wrapping key", ErrKey, func(m *machine) { m.wrapping = m.identity }},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := *honest
			c.forge(&m)
			if _, err := m.verify(t); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

// FuzzEvidence replaces some bytes in one field of real attestation evidence. Verification must
// reject any change to a key's public area, and any change to a statement that the TPM signed. A
// forger could also re-sign modified evidence with their own attestation key. Only the later step
// of credential activation detects that attack.
func FuzzEvidence(f *testing.F) {
	m, nonce := newMachine(f, attesttest.NewVendor(f)), make([]byte, 32)
	authentic := must(m.Certify(f.Context(), nonce))
	endorsement := sha256.Sum256(must(readCertificate(m.tpm)).RawSubjectPublicKeyInfo)
	for part := range uint8(8) {
		f.Add(part, uint16(7), uint16(1), []byte{0x70}, false)
		f.Add(part, uint16(0), uint16(maxPart), []byte{}, true)
	}
	f.Fuzz(func(t *testing.T, part uint8, at, drop uint16, insert []byte, signAgain bool) {
		e := authentic
		p := []*[]byte{
			&e.Certificate, &e.AttestationKey, &e.Identity.Public, &e.Identity.Statement, &e.Identity.Signature,
			&e.Wrapping.Public, &e.Wrapping.Statement, &e.Wrapping.Signature,
		}[part%8]
		from := int(at) % (len(*p) + 1)
		*p = slices.Concat((*p)[:from], insert, (*p)[min(from+int(drop), len(*p)):])
		if signAgain {
			signInSoftware(&e)
		}
		result, _, err := e.challenge(m.want, nonce, nonce)
		same := func(a, b CertifiedKey) bool {
			return bytes.Equal(a.Public, b.Public) && (signAgain || bytes.Equal(a.Statement, b.Statement))
		}
		if err == nil && (result.EndorsementKey != endorsement || !same(e.Identity, authentic.Identity) ||
			!same(e.Wrapping, authentic.Wrapping)) {
			t.Errorf("changed evidence passes: %x", e)
		}
	})
}
