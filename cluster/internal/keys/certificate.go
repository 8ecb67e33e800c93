package keys

import (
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
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// ServerName is in every node's certificate for clients. A client verifies by it that it talks to the cluster, whichever node
// answers.
const ServerName = "cluster.hizo.internal"

// Validity of certificates. A node's certificate is renewed when half of its validity is over. A cluster may be off for a
// year and then need operators to unseal it before any node can renew. Their client verifies dates, so a shorter validity
// would lock them out.
const (
	caValidity   = 20 * 365 * 24 * time.Hour
	nodeValidity = 2 * 365 * 24 * time.Hour
	backdate     = time.Hour // clients' clocks differ
)

// caKey derives the CA's private key from its key in the keyring, so that it is stored nowhere else. Candidates have 32 bytes,
// and the first that is a scalar of P-256 is the key (FIPS 186-5, A.2.2; all but 2^-32 of them are).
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

func newSerialNumber() (*big.Int, error) {
	limit := new(big.Int).Lsh(big.NewInt(1), 159)
	s, err := rand.Int(rand.Reader, limit)
	if err != nil {
		return nil, fmt.Errorf("serial number: %w", err)
	}
	return s.Add(s, big.NewInt(1)), nil
}

// NewCA makes the self-signed certificate that clients pin.
func NewCA(ring *keyring.Keyring, generation uint32, cluster [16]byte, name string, now time.Time) ([]byte, error) {
	key, err := caKey(ring, generation)
	if err != nil {
		return nil, err
	}
	number, err := newSerialNumber()
	if err != nil {
		return nil, err
	}
	if name == "" {
		name = "hizo"
	}
	template := &x509.Certificate{
		SerialNumber: number,
		Subject:      pkix.Name{CommonName: name + " CA", SerialNumber: fmt.Sprintf("%x", cluster)},
		NotBefore:    now.Add(-backdate), NotAfter: now.Add(caValidity),
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("make the CA certificate: %w", err)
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

// issue signs a certificate by the cluster's CA.
func (c *Manager) issue(template *x509.Certificate, public crypto.PublicKey) ([]byte, error) {
	ring, err := c.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := c.store.Cluster()
	return signByCA(ring, cl.CA, template, public)
}

// signByCA signs a leaf with the CA key of ring, whose certificate is ca.
func signByCA(ring *keyring.Keyring, ca []byte, template *x509.Certificate, public crypto.PublicKey) ([]byte, error) {
	parent, err := ParseCertificate(ca)
	if err != nil {
		return nil, fmt.Errorf("the CA certificate in the state: %w", err)
	}
	key, err := caKey(ring, 1)
	if err != nil {
		return nil, err
	}
	if template.SerialNumber, err = newSerialNumber(); err != nil {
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

// SignByCA signs a statement with the CA's key, by ECDSA over its SHA-256. The signature is deterministic (RFC 6979), so that
// a statement has one signed form. A statement begins with a zero byte, so that it can never pass for a certificate.
func (c *Manager) SignByCA(statement []byte) ([]byte, error) {
	if len(statement) == 0 || statement[0] != 0 {
		return nil, errors.New("the CA signs certificates and tuples only")
	}
	ring, err := c.Keyring()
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

// ErrCSR says that a certificate request cannot be signed.
var ErrCSR = errors.New("not a usable certificate request")

// IssueClientCertificate signs a client's key, given as PEM or DER of a PKCS#10 request. It takes only the key from the
// request, not the names, dates and uses. The certificate admits nobody before the returned record has committed, which the
// caller authorises and proposes.
func (c *Manager) IssueClientCertificate(principal string, request []byte, ttl time.Duration) ([]byte, fsm.Certificate, error) {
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
	public, err := x509.MarshalPKIXPublicKey(csr.PublicKey)
	if err != nil {
		return nil, fsm.Certificate{}, fmt.Errorf("%w: %w", ErrCSR, err)
	}
	cl, _ := c.store.Cluster()
	now := c.replica.Now()
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: principal},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(ttl),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:        []*url.URL{{Scheme: "hizo", Host: fmt.Sprintf("%x", cl.ID), Path: "/" + principal}},
	}
	cert, err := c.issue(template, csr.PublicKey)
	if err != nil {
		return nil, fsm.Certificate{}, err
	}
	key := sha256.Sum256(public)
	body := fsm.Certificate{Principal: principal, Key: key[:], Serial: template.SerialNumber.Text(16), Expires: now.Add(ttl).UnixMilli()}
	if body.MAC, err = c.ComputeMAC(body); err != nil {
		return nil, fsm.Certificate{}, err
	}
	return cert, body, nil
}

// IssueNodeCertificates makes a member's certificates for the clients' port.
func (c *Manager) IssueNodeCertificates(m fsm.Member, serving []byte) ([]byte, error) {
	ring, err := c.Keyring()
	if err != nil {
		return nil, err
	}
	cl, _ := c.store.Cluster()
	return SignNodeCertificates(ring, cl.CA, m, serving, c.cfg.ClientNames, c.replica.Now())
}

// SignNodeCertificates signs a member's serving key (PKIX), and then its identity key. With the second
// certificate, operators can still unseal a node that has lost the file of its serving keys.
func SignNodeCertificates(ring *keyring.Keyring, ca []byte, m fsm.Member, serving []byte, names []string, now time.Time) (list []byte, _ error) {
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

// IsClientName says whether a text may be one of Config.ClientNames. A DNS name may begin with "*.".
func IsClientName(s string) bool {
	host := strings.TrimPrefix(s, "*.")
	return net.ParseIP(s) != nil || isDNSName(host) && !slices.Contains(strings.Split(host, "."), "")
}

// CertificateHasNames says whether a member's certificate has exactly its own names and these.
func CertificateHasNames(m fsm.Member, names []string) bool {
	cert, err := ParseCertificate(m.ClientCert)
	want := nodeTemplate(m, names, time.Time{})
	return err == nil && slices.Equal(cert.DNSNames, want.DNSNames) && slices.EqualFunc(cert.IPAddresses, want.IPAddresses, net.IP.Equal)
}

// nodeNames are the names in a node's certificate: the cluster's, and the node's own, which was approved with its key. They
// hold no address: a member announces its own addresses, and could name another node's.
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

// needsCertificate says whether a member's certificate is missing or half over.
func (c *Manager) needsCertificate(m fsm.Member, now time.Time) bool {
	cert, err := ParseCertificate(m.ClientCert)
	if err != nil {
		return true
	}
	if k, ok := c.store.KeyRotation(fsm.KeyCertificates); ok && k.Due != 0 && !issuedSince(m, k.Due) {
		return true
	}
	return now.After(cert.NotBefore.Add(nodeValidity/2)) || now.Before(cert.NotBefore)
}

// issuedSince says whether a member's certificate was issued at a time or later. Certificates have whole seconds.
func issuedSince(m fsm.Member, ms int64) bool {
	cert, err := ParseCertificate(m.ClientCert)
	return err == nil && cert.NotBefore.Add(backdate).Unix() >= ms/1000
}
