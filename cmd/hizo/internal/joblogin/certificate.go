package joblogin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// byCertificate logs in with a client certificate or a SPIFFE X.509-SVID. The certificate is
// reloaded for each login, so that it can be replaced while the job runs.
func (c *Job) byCertificate(
	ctx context.Context, cfg *client.Config, load func(context.Context) (*tls.Certificate, error),
) error {
	t, separate := c.tokens, *cfg
	var loaded atomic.Pointer[tls.Certificate]
	// first returns the certificate for the first login. It reloads the certificate if the cached
	// one has expired, which can happen while the agent waits for an outage to end.
	first := func(ctx context.Context) (*tls.Certificate, error) {
		if cert := loaded.Load(); cert != nil && (cert.Leaf == nil || !t.now().After(cert.Leaf.NotAfter)) {
			return cert, nil
		}
		cert, err := load(ctx)
		loaded.Store(cert)
		return cert, err
	}
	if _, err := first(ctx); err != nil && !(c.RetriesLogin && client.IsOutage(err)) {
		return err
	}
	// The first login uses the job's main connection. Later logins use a separate connection,
	// because they need a new TLS handshake.
	cfg.Certificate = func() (*tls.Certificate, error) {
		if t.loggedIn.Load() {
			return &tls.Certificate{}, nil
		}
		return first(context.WithoutCancel(ctx))
	}
	t.credential = func(ctx context.Context) (*hizov1.StartRequest, error) {
		cert, err := first(ctx)
		if err != nil {
			return nil, err
		}
		if isSVID(cert) {
			svid := &hizov1.LoginSPIFFERequest{Workload: c.As}
			return &hizov1.StartRequest{Login: &hizov1.StartRequest_Spiffe{Spiffe: svid}}, nil
		}
		own := &hizov1.LoginCertificateRequest{}
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Certificate{Certificate: own}}, nil
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		if t.token == "" {
			cert, err := first(ctx)
			if err != nil {
				return nil, err
			}
			return loginCertificate(ctx, t.auth, cert, c.As, 0)
		}
		cert, err := load(ctx)
		if err != nil {
			return nil, err
		}
		separate.Certificate = func() (*tls.Certificate, error) { return cert, nil }
		return WithCertificate(ctx, separate, c.As, 0)
	}
	return nil
}

// WithCertificate logs in with cfg.Certificate, which is an X.509-SVID or a certificate issued by
// the cluster's CA. For an SVID, the `as` argument selects the vault or workload. The TTL is in
// seconds, and 0 means the default.
func WithCertificate(ctx context.Context, cfg client.Config, as string, ttl int64) (*hizov1.LoginResponse, error) {
	cert, err := cfg.Certificate()
	if err != nil {
		return nil, err
	}
	cl, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	return loginCertificate(ctx, cl.Auth(), cert, as, ttl)
}

// loginCertificate logs in with the certificate that the connection presents.
func loginCertificate(
	ctx context.Context, auth hizov1.AuthServiceClient, cert *tls.Certificate, as string, ttl int64,
) (*hizov1.LoginResponse, error) {
	if isSVID(cert) {
		return auth.LoginSPIFFE(ctx, &hizov1.LoginSPIFFERequest{Workload: as, TtlSeconds: ttl})
	}
	return auth.LoginCertificate(ctx, &hizov1.LoginCertificateRequest{TtlSeconds: ttl})
}

// isSVID reports whether a certificate has the form of an X.509-SVID: one URI, with the scheme
// spiffe.
func isSVID(cert *tls.Certificate) bool {
	return cert.Leaf != nil && len(cert.Leaf.URIs) == 1 && cert.Leaf.URIs[0].Scheme == "spiffe"
}

// LoadCertificate reads a client certificate and its private key from PEM files.
func LoadCertificate(cert, key string) (client.Certificate, error) {
	pair, err := (&Job{Cert: cert, Key: key}).loadCertificate(context.Background())
	return func() (*tls.Certificate, error) { return pair, nil }, err
}

// keyLine matches the first line of a private key in PEM. It is unique to the key, and also occurs in
// a copy whose line breaks were replaced.
var keyLine = lazyregexp.New(`PRIVATE KEY-----\s+([A-Za-z0-9+/]+)`)

func (c *Job) loadCertificate(context.Context) (*tls.Certificate, error) {
	if c.Key == "" {
		return nil, errors.New("the certificate's private key is missing: pass --key FILE")
	}
	cert, certErr := os.ReadFile(c.Cert)
	key, keyErr := os.ReadFile(c.Key)
	defer clear(key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, fmt.Errorf("client certificate: %w", err)
	}
	if m := keyLine().FindSubmatch(key); m != nil {
		if err := c.checkNoCopy(string(m[1])); err != nil {
			return nil, err
		}
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("client certificate: %w", err)
	}
	return &pair, nil
}
