package api

import (
	"context"
	"crypto/sha256"
	"crypto/x509"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// LoginCertificate logs in the owner of the key in the connection's client certificate. The state says whose key it is and until
// when. The names and dates in the certificate do not matter.
func (s *authService) LoginCertificate(ctx context.Context, req *hizov1.LoginCertificateRequest) (*hizov1.LoginResponse, error) {
	ttl, err := lifetime(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	errNone := apierror.Newf(hizov1.ReasonUnauthenticated, "the connection has no client certificate: connect with one, or log in another way")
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
	l.Prove = func(_ context.Context, r *gate.Round) (bool, error) {
		// The handshake also accepts SVIDs of other authorities, for LoginSPIFFE.
		if verifyOwn(chain[0], r.Store, r.Now) != nil {
			return false, errNone
		}
		object := fsm.ObjCertificate(key[:])
		r.DependOn(object)
		c, ok := r.Store.Certificate(key[:])
		if !ok {
			return false, nil
		}
		var err error
		if l.Account, err = name.ParsePrincipal(c.Principal); err != nil {
			return false, err
		}
		if c.Expires <= r.Now {
			return false, nil
		}
		if err := r.VerifyMAC(c, c.MAC, object); err != nil {
			return false, err
		}
		l.Until, l.CredentialEnd = c.Expires, c.Expires
		r.DependOn(gate.ObjPrincipal(l.Account))
		return r.Enabled(l.Account)
	}
	return s.gate.Login(ctx, l)
}
