package main

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/seal"
)

type webRequestCmd struct {
	Config string `required:"" type:"path" help:"Configuration file (YAML)."`
}

// Run prints a certificate request (PKCS #10) for web.name. The first run generates the key.
func (c *webRequestCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	if cfg.Web == nil {
		return fmt.Errorf("%s has no section web: add listen, name and certificate (docs/operate/web-ui.md)", c.Config)
	}

	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	s, err := openNodeSeal(cfg, out.logger(cfg.Log))
	if errors.Is(err, seal.ErrInUse) {
		return fmt.Errorf("%w: stop the node for this command", err)
	} else if err != nil {
		return err
	}
	defer s.Close()
	key, err := webKey(context.Background(), s, cfg.DataDir)
	if err != nil {
		return err
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: cfg.Web.Host()}, DNSNames: []string{cfg.Web.Host()},
	}, key)
	if err != nil {
		return err
	}
	request := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
	return out.print(fields{"csr_pem": string(request)}, "%s", request)
}

// webKeyFile is the file in the data directory that holds the web UI's P-256 private key (SEC 1),
// encrypted by the node's seal. TLS handshakes use a decrypted copy in memory, so that
// unauthenticated clients cannot put load on the HSM.
const webKeyFile = "web-key"

// webKey reads the web UI's private key, or generates the key if there is none.
func webKey(ctx context.Context, s seal.Seal, dataDir string) (*ecdsa.PrivateKey, error) {
	lock, err := lockDir(dataDir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	path := filepath.Join(dataDir, webKeyFile)
	der, err := seal.ReadFile(ctx, s, path, webKeyFile)
	defer func() { clear(der) }()
	if err == nil {
		return x509.ParseECPrivateKey(der)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("the key of the web UI: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	if der, err = x509.MarshalECPrivateKey(key); err != nil {
		return nil, err
	}
	return key, seal.WriteFile(ctx, s, path, webKeyFile, der)
}

// webCertificate reloads the web.certificate file when it changes, so that a renewal needs no
// restart.
type webCertificate struct {
	*config.Web
	key *ecdsa.PrivateKey
	log *slog.Logger

	mu      sync.Mutex
	text    []byte // file content of the last valid certificate
	good    *tls.Certificate
	problem string // last error that was logged
}

// get returns the current certificate. If the file is unreadable or does not match the web UI's key
// and name, it returns the last valid certificate.
func (w *webCertificate) get() (*tls.Certificate, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.good
	err := w.read()
	if w.good != before {
		w.log.Info("the web UI has a certificate", "name", w.Name, "expires", w.good.Leaf.NotAfter)
	}
	if err == nil {
		w.problem = ""
	} else if w.problem != err.Error() {
		w.problem = err.Error()
		w.log.Warn("web.certificate can't be used; `hizod web-request` prints the request for your CA", "file",
			w.Certificate, "error", err)
	}
	if w.good == nil {
		return nil, err
	}
	return w.good, nil
}

func (w *webCertificate) reloadFailed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.problem != ""
}

// reload reads the file now, and returns an error if it cannot be used.
func (w *webCertificate) reload() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.read()
}

func (w *webCertificate) read() error {
	text, err := os.ReadFile(w.Certificate)
	if err != nil || w.good != nil && bytes.Equal(text, w.text) {
		return err
	}
	cert := &tls.Certificate{PrivateKey: w.key}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			cert.Certificate = append(cert.Certificate, block.Bytes)
		}
	}
	if len(cert.Certificate) == 0 {
		return errors.New("the file holds no certificate in PEM")
	}
	if cert.Leaf, err = x509.ParseCertificate(cert.Certificate[0]); err != nil {
		return err
	}
	if !w.key.PublicKey.Equal(cert.Leaf.PublicKey) {
		return errors.New("the first certificate is for another key than this node's")
	}
	if err := cert.Leaf.VerifyHostname(w.Host()); err != nil {
		return err
	}
	if now := time.Now(); w.good != nil && (now.Before(cert.Leaf.NotBefore) || now.After(cert.Leaf.NotAfter)) {
		return fmt.Errorf("the certificate is valid only from %s to %s", cert.Leaf.NotBefore.Format(time.RFC3339),
			cert.Leaf.NotAfter.Format(time.RFC3339))
	}
	w.text, w.good = text, cert
	return nil
}
