package keys

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// ServerName is in the client-facing certificate of every node. Clients verify this name, whichever
// node they connect to.
const ServerName = "cluster.hizo.internal"

// Certificate lifetimes. A node's certificate is renewed when it has a year left, so a cluster can
// stay powered off for a year. If the cluster stays off until the certificates expire, key holders
// can no longer connect to unseal it.
const (
	caValidity   = 20 * 365 * 24 * time.Hour
	nodeValidity = 2 * 365 * 24 * time.Hour
	// backdate is how long before its issue time a certificate becomes valid. It allows for clients
	// whose clocks are behind.
	backdate = time.Hour
)

// caKey derives the CA's private key from the keyring, so that it is never stored. It derives
// 32-byte candidates until one is a valid P-256 scalar (FIPS 186-5, A.2.2); a candidate is invalid
// with probability 2^-32.
func caKey(ring *keyring.Keyring, generation uint32) (*ecdsa.PrivateKey, error) {
	for try := range 8 {
		candidate, err := ring.Derive(keyring.CA, generation, fmt.Sprintf("p256/%d", try), 32)
		if err != nil {
			return nil, fmt.Errorf("the CA's key: %w", err)
		}
		key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), candidate.Reveal())
		candidate.Wipe()
		if err == nil {
			return key, nil
		}
	}
	return nil, errors.New("the CA's key: no candidate is a scalar")
}

// NewCA creates the self-signed CA certificate that clients pin, as PEM.
func NewCA(ring *keyring.Keyring, generation uint32, cluster [16]byte, name string, now time.Time) ([]byte, error) {
	key, err := caKey(ring, generation)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{

		Subject:   pkix.Name{CommonName: cmp.Or(name, "hizo") + " CA", SerialNumber: fmt.Sprintf("%x", cluster)},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(caValidity),
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true,
		MaxPathLenZero: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the CA certificate: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), nil
}

func ParseCertificate(pemBytes []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(pemBytes)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("no PEM certificate")
	}
	return x509.ParseCertificate(block.Bytes)
}

// issue signs a certificate with the cluster's CA.
func (km *Manager) issue(template *x509.Certificate, public crypto.PublicKey) ([]byte, error) {
	ring, err := km.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := km.store.Cluster()
	return signByCA(ring, cl.CA, template, public)
}

// signByCA signs a leaf certificate with the CA key derived from ring. The ca argument is the CA
// certificate.
func signByCA(ring *keyring.Keyring, ca []byte, template *x509.Certificate, public crypto.PublicKey) ([]byte, error) {
	parent, err := ParseCertificate(ca)
	if err != nil {
		return nil, fmt.Errorf("the CA certificate in the state: %w", err)
	}
	key, err := caKey(ring, 1)
	if err != nil {
		return nil, err
	}

	template.BasicConstraintsValid = true
	template.KeyUsage = x509.KeyUsageDigitalSignature
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), nil
}

// SignByCA signs a statement with the CA's key, using ECDSA with SHA-256. The signature is
// deterministic (RFC 6979), so signing a statement twice gives the same bytes. A statement must
// start with a zero byte, so that it cannot be mistaken for a certificate.
func (km *Manager) SignByCA(statement []byte) ([]byte, error) {
	if len(statement) == 0 || statement[0] != 0 {
		return nil, errors.New("the CA signs certificates and tuples only")
	}
	ring, err := km.Keyring()
	if err != nil {
		return nil, err
	}
	key, err := caKey(ring, 1)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(statement)
	return key.Sign(nil, sum[:], crypto.SHA256)
}

// ErrCSR means that a certificate request cannot be signed.
var ErrCSR = errors.New("not a usable certificate request")

// IssueClientCertificate issues a certificate for the public key in a PKCS#10 request (PEM or DER).
// It returns ErrCSR if the request is invalid. The cluster accepts the certificate only after the
// caller has authorized and committed the returned fsm.Certificate.
func (km *Manager) IssueClientCertificate(
	principal string, request []byte, ttl time.Duration,
) ([]byte, fsm.Certificate, error) {
	der := request
	if block, _ := pem.Decode(request); block != nil {
		der = block.Bytes
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fsm.Certificate{}, fmt.Errorf("%w: %w", ErrCSR, err)
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fsm.Certificate{}, fmt.Errorf("%w: its sender does not hold the key: %w", ErrCSR, err)
	}

	cl, _ := km.store.Cluster()
	now := km.replica.Now()
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: principal},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(ttl),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:        []*url.URL{{Scheme: "hizo", Host: fmt.Sprintf("%x", cl.ID), Path: "/" + principal}},
	}
	cert, err := km.issue(template, csr.PublicKey)
	if err != nil {
		return nil, fsm.Certificate{}, err
	}
	issued, err := ParseCertificate(cert) // for the random serial number that crypto/x509 chose
	if err != nil {
		return nil, fsm.Certificate{}, err
	}
	key := sha256.Sum256(issued.RawSubjectPublicKeyInfo)
	body := fsm.Certificate{
		Principal: principal, Key: key[:], Serial: issued.SerialNumber.Text(16), Expires: now.Add(ttl).UnixMilli(),
	}
	if body.MAC, err = km.ComputeMAC(body); err != nil {
		return nil, fsm.Certificate{}, err
	}
	return cert, body, nil
}

// IssueNodeCertificates issues a member's client-facing certificates.
func (km *Manager) IssueNodeCertificates(m fsm.Member, serving []byte) ([]byte, error) {
	ring, err := km.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := km.store.Cluster()
	return SignNodeCertificates(ring, cl.CA, m, serving, km.cfg.ClientNames, km.replica.Now())
}

// SignNodeCertificates returns two PEM certificates for a member. The first is for the member's
// usual TLS key, which is passed as `serving` in PKIX form. The second is for the member's identity
// key. It lets key holders connect and unseal the node even if the TLS key file is lost.
func SignNodeCertificates(
	ring *keyring.Keyring, ca []byte, m fsm.Member, serving []byte, names []string, now time.Time,
) (list []byte, _ error) {
	for _, key := range [][]byte{serving, m.Key} {
		public, err := x509.ParsePKIXPublicKey(key)
		if err != nil {
			return nil, fmt.Errorf("member %s: %w", m.ID, err)
		}
		cert, err := signByCA(ring, ca, nodeTemplate(m, names, now), public)
		if err != nil {
			return nil, err
		}
		list = append(list, cert...)
	}
	return list, nil
}

func nodeTemplate(m fsm.Member, names []string, now time.Time) *x509.Certificate {
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: m.ID},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(nodeValidity),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	template.DNSNames = nodeNames(m.ID)
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if !slices.Contains(template.DNSNames, name) {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	return template
}

// IsClientName reports whether s is valid in Config.ClientNames: an IP address, or a DNS name that
// may start with "*.".
func IsClientName(s string) bool {
	host := strings.TrimPrefix(s, "*.")
	return net.ParseIP(s) != nil || isDNSName(host) && !slices.Contains(strings.Split(host, "."), "")
}

// CertificateHasNames reports whether a member's certificate contains exactly the expected names:
// the node's own names (see nodeNames) plus `names`.
func CertificateHasNames(m fsm.Member, names []string) bool {
	cert, err := ParseCertificate(m.ClientCert)
	want := nodeTemplate(m, names, time.Time{})
	return err == nil && slices.Equal(cert.DNSNames, want.DNSNames) &&
		slices.EqualFunc(cert.IPAddresses, want.IPAddresses, net.IP.Equal)
}

// nodeNames returns the DNS names that every certificate of a node contains: ServerName and the
// node's ID. The ID can be trusted, because it was approved along with the node's key. The node's
// address is left out, because it is self-reported: a malicious member could claim the address of
// another node.
func nodeNames(id string) []string {
	if isDNSName(id) && id != ServerName {
		return []string{ServerName, id}
	}
	return []string{ServerName}
}

func isDNSName(s string) bool {
	return s != "" && len(s) <= 253 && !strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '.'
	})
}

// needsCertificate reports whether a member needs a new certificate. It does if its certificate is
// missing, is past half of its lifetime, or was issued before a pending request to rotate the
// certificates.
func (km *Manager) needsCertificate(m fsm.Member, now time.Time) bool {
	cert, err := ParseCertificate(m.ClientCert)
	if err != nil {
		return true
	}
	if k, ok := km.store.KeyRotation(fsm.KeyCertificates); ok && k.Due != 0 && !issuedSince(m, k.Due) {
		return true
	}
	return now.After(cert.NotBefore.Add(nodeValidity/2)) || now.Before(cert.NotBefore)
}

// issuedSince reports whether a member's certificate was issued at or after the given time, in Unix
// milliseconds. Certificate times have a resolution of one second.
func issuedSince(m fsm.Member, ms int64) bool {
	cert, err := ParseCertificate(m.ClientCert)
	return err == nil && cert.NotBefore.Add(backdate).Unix() >= ms/1000
}
