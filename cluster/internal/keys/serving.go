package keys

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

const servingName = "serving-keys"

// ServingKeys are the private keys that a node uses in TLS handshakes with clients. They are held
// in memory, so that handshakes do not load the HSM. The node decrypts them once, at startup, from
// this file:
//
//	DataDir/serving-keys   JSON list of PKCS#8 keys, newest first, wrapped by the HSM (seal.WriteFile)
//
// The leader issues a certificate for the node's newest key. Each renewal uses a new key, which the
// node saves before it requests the certificate. The previous key is kept too, so a crash never
// leaves a certificate without its key.
type ServingKeys struct {
	seal seal.Seal
	path string

	writing limit.Mutex // serializes writes to the file

	mu         sync.Mutex      // guards the fields below; never held during HSM calls
	keys       []crypto.Signer // one or two serving keys, newest first
	saved      bool
	certSource string // PEM bundle from which the cached certificate was chosen
	cert       *tls.Certificate
}

// OpenServingKeys loads the node's TLS keys. If the file is missing or the seal cannot decrypt it,
// OpenServingKeys generates a new key, but does not save it. A node that was started with the wrong
// HSM therefore does not overwrite its key file.
func OpenServingKeys(ctx context.Context, cfg replica.Config) (*ServingKeys, error) {
	s := &ServingKeys{seal: cfg.Seal, path: filepath.Join(cfg.DataDir, servingName)}
	b, err := seal.ReadFile(ctx, s.seal, s.path, servingName)
	defer clear(b)
	switch {
	case err == nil:
		s.saved = true
		return s, s.decode(b)
	case errors.Is(err, seal.ErrAuth):
		cfg.Logger.Warn("this node's key for clients cannot be read: the HSM signs their handshakes until the leader has certified a new key", "error", err)
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s.keys = []crypto.Signer{key}
	return s, err
}

func (s *ServingKeys) decode(b []byte) error {
	unknown := fmt.Errorf("%s has an unknown format: delete it, and the node generates a new key", s.path)
	var list [][]byte
	if json.Unmarshal(b, &list) != nil || len(list) == 0 {
		return unknown
	}
	for _, der := range list {
		key, err := x509.ParsePKCS8PrivateKey(der)
		clear(der)
		signer, ok := key.(crypto.Signer)
		if err != nil || !ok {
			return unknown
		}
		s.keys = append(s.keys, signer)
	}
	return nil
}

// newest returns the newest serving key, and whether it has been saved to disk.
func (s *ServingKeys) newest() (crypto.Signer, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys[0], s.saved
}

// Offer returns the newest serving key's public key in PKIX form, so that the leader can issue a
// certificate for it. It returns nil if the key has not been saved to disk yet.
func (s *ServingKeys) Offer() []byte {
	if key, saved := s.newest(); saved {
		return publicOf(key)
	}
	return nil
}

// publicOf returns a signer's public key in PKIX form, or nil if it cannot be encoded.
func publicOf(key crypto.Signer) []byte {
	der, _ := x509.MarshalPKIXPublicKey(key.Public())
	return der
}

// save ensures that the newest key is on disk. If renew is set, it generates a new key first.
func (s *ServingKeys) save(ctx context.Context, renew bool) error {
	if err := s.writing.LockContext(ctx); err != nil {
		return err
	}
	defer s.writing.Unlock()
	have, saved := s.newest()
	keys := []crypto.Signer{have}
	if renew {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return err
		}
		keys = []crypto.Signer{key, have}
	} else if saved {
		return nil
	}
	var list [][]byte
	for _, key := range keys {
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return err
		}
		defer clear(der)
		list = append(list, der)
	}
	b, err := json.Marshal(list)
	if err != nil {
		return err
	}
	defer clear(b)
	if err := seal.WriteFile(ctx, s.seal, s.path, servingName, b); err != nil {
		return fmt.Errorf("this node's key for clients: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys, s.saved = keys, true
	return nil
}

// SaveAndOffer saves the newest serving key and returns its public key in PKIX form. A cluster's
// first node calls SaveAndOffer before it issues its own certificate.
func (s *ServingKeys) SaveAndOffer(ctx context.Context) ([]byte, error) {
	err := s.save(ctx, false)
	return s.Offer(), err
}

// RunServingKeyLoop saves this node's serving key once the node is a member, and generates a new
// one when its certificate is due for renewal.
func (km *Manager) RunServingKeyLoop() {
	identity := publicOf(km.cfg.Seal.Identity())
	var renewed time.Time
	km.replica.Reconcile(km.replica.Ctx, func() error {
		m, _ := km.store.Member(km.cfg.ID)
		if !bytes.Equal(m.Key, identity) {
			return nil
		}
		now := km.replica.Now()
		// For a day after a renewal, check the certificate's age against cluster time instead of
		// the local clock. If the local clock were far ahead, each new certificate would look old
		// and be renewed again immediately.
		if time.Since(renewed) < 24*time.Hour {
			now = time.UnixMilli(km.store.Time())
		}
		renew := CertificateHasKey(m, km.Serving.Offer()) && km.needsCertificate(m, now)
		err := km.Serving.save(km.replica.Ctx, renew)
		if err != nil {
			replica.Pause(km.replica.Ctx, time.Second)
		} else if renew {
			renewed = time.Now()
		}
		return err
	})
}

// CertificateHasKey reports whether a member's first certificate is for this PKIX key.
func CertificateHasKey(m fsm.Member, key []byte) bool {
	cert, err := ParseCertificate(m.ClientCert)
	return err == nil && bytes.Equal(cert.RawSubjectPublicKeyInfo, key)
}

// ServingKey returns the SHA-256 fingerprint of this node's public TLS key (PKIX). Before a cluster
// and its CA exist, clients pin this fingerprint to authenticate the node. Until the node is a
// member, the key changes at every start.
func (km *Manager) ServingKey() [32]byte {
	key, _ := km.Serving.newest()
	return sha256.Sum256(publicOf(key))
}

// ClientCertificate returns the TLS certificate that this node presents to clients. If the node has
// several certificates, it picks the first one whose private key it holds. ClientCertificate does
// not call the HSM.
//
// Until the CA has issued a certificate, the result is self-signed. Clients then check it against
// the key fingerprint in the bootstrap file.
func (km *Manager) ClientCertificate() (*tls.Certificate, error) {
	m, _ := km.store.Member(km.cfg.ID)
	s := km.Serving
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cert == nil || s.certSource != string(m.ClientCert) {
		cert, err := chooseCertificate(km.cfg.ID, m.ClientCert, append(slices.Clone(s.keys), s.seal.Identity()))
		if err != nil {
			return nil, err
		}
		s.certSource, s.cert = string(m.ClientCert), cert
	}
	return s.cert, nil
}

func chooseCertificate(id string, issued []byte, keys []crypto.Signer) (*tls.Certificate, error) {
	for block, rest := pem.Decode(issued); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		for _, key := range keys {
			if err == nil && bytes.Equal(cert.RawSubjectPublicKeyInfo, publicOf(key)) {
				return &tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}, nil
			}
		}
	}
	template := nodeTemplate(fsm.Member{ID: id}, nil, time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC))
	template.NotAfter = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	der, err := x509.CreateCertificate(rand.Reader, template, template, keys[0].Public(), keys[0])
	if err != nil {
		return nil, fmt.Errorf("sign this node's own certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: keys[0]}, nil
}
