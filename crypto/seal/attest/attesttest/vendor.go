// Package attesttest creates software TPMs with a vendor's endorsement key certificate, like real
// chips.
package attesttest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/testenv"
)

// Vendor is a TPM manufacturer with its own certificate authority.
type Vendor struct {
	Certificate *x509.Certificate
	PEM         []byte // the Certificate field, PEM-encoded
	Key         *ecdsa.PrivateKey

	dir string
}

// NewVendor returns a vendor with a new key. It skips the test if integration tests are disabled.
func NewVendor(t testing.TB) *Vendor {
	t.Helper()
	testenv.Integration(t, "swtpm-tools")
	tool := testenv.Programs(t, "swtpm_localca")
	var err error
	m := &Vendor{dir: t.TempDir()}
	m.Key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Example TPM CA"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA:     true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, m.Key.Public(), m.Key)
	check(t, err)
	m.Certificate, err = x509.ParseCertificate(der)
	check(t, err)
	m.PEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	key, err := x509.MarshalECPrivateKey(m.Key)
	check(t, err)
	for name, content := range map[string][]byte{
		"ca.pem":     m.PEM,
		"key.pem":    pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key}),
		"ca.options": []byte("--platform-manufacturer Example\n--platform-version 1\n--platform-model Example\n"),
		"ca.conf": fmt.Appendf(nil,
			"statedir = %[1]s\nsigningkey = %[1]s/key.pem\nissuercert = %[1]s/ca.pem\ncertserial = %[1]s/serial\n",
			m.dir),
		"setup.conf": fmt.Appendf(nil,
			"create_certs_tool = %s\ncreate_certs_tool_config = %[2]s/ca.conf\ncreate_certs_tool_options = %[2]s/ca.options\n", tool, m.dir),
	} {
		check(t, os.WriteFile(filepath.Join(m.dir, name), content, 0o600))
	}
	return m
}

// Manufacture writes the state of a new swtpm into dir, with an RSA endorsement key and its
// certificate.
func (m *Vendor) Manufacture(t testing.TB, dir string) {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o700))
	cmd := exec.CommandContext(t.Context(), "swtpm_setup", "--tpm2", "--tpmstate", dir, "--create-ek-cert", "--config",
		filepath.Join(m.dir, "setup.conf"))
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("swtpm_setup: %v\n%s", err, said)
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
