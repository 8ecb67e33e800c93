package login

import (
	"context"
	"crypto/sha256"
	"crypto/x509"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// WithCertificate authenticates a client by the public key in its TLS certificate. The account and
// the expiry come from the cluster's record of that key, not from the certificate.
func WithCertificate(ctx context.Context, req *hizov1.LoginCertificateRequest) (*gate.Login, error) {
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	errNone := apierror.Newf(hizov1.ReasonUnauthenticated,
		"the connection has no client certificate: connect with one, or log in another way")
	chain, ok := clientChain(ctx)
	if !ok {
		return nil, errNone
	}
	pkix, err := x509.MarshalPKIXPublicKey(chain[0].PublicKey)
	if err != nil {
		return nil, errNone
	}
	key := sha256.Sum256(pkix)
	l := &gate.Login{
		Account: name.Principal{Kind: name.KindUser}, Method: gate.MethodCertificate, TTL: ttl, Certificate: key[:],
	}
	l.Verify = func(_ context.Context, a *gate.Attempt) (bool, error) {
		// Check that the cluster's own CA issued the certificate. The TLS handshake also accepts
		// certificates from other CAs, which SPIFFE logins need.
		if account.VerifyClientCertificate(chain[0], a.Store, a.Now) != nil {
			return false, errNone
		}
		object := fsm.ObjCertificate(key[:])
		a.DependOn(object)
		c, ok := a.Store.Certificate(key[:])
		if !ok {
			return false, nil
		}
		var err error
		if l.Account, err = name.ParsePrincipal(c.Principal); err != nil {
			return false, err
		}
		// Also require the certificate's name to match the stored record. After a record expires,
		// another team can register the same key by resubmitting the old certificate signing
		// request. Without the name check, the key's owner would then be logged in as that team's
		// workload.
		if c.Expires <= a.Now || chain[0].Subject.CommonName != c.Principal {
			return false, nil
		}
		if err := a.VerifyMAC(c, c.MAC, object); err != nil {
			return false, err
		}
		l.NotAfter, l.CredentialExpiry = c.Expires, c.Expires
		a.DependOn(gate.ObjPrincipal(l.Account))
		return a.Enabled(l.Account)
	}
	return l, nil
}
