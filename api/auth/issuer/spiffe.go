package issuer

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// Names of the claims that are derived from the subject's SPIFFE ID, for both X.509-SVIDs and
// JWT-SVIDs.
const (
	ClaimTrustDomain = "spiffe.trust_domain"
	ClaimPath        = "spiffe.path"
)

// maxChain bounds the length of a client's certificate chain.
const maxChain = 8

// trustBundle parses the configured bundle of a trust domain. The bundle is either in the SPIFFE
// format (SPIFFE Trust Domain and Bundle, section 4) or a list of PEM certificates. A PEM bundle
// can verify only X.509-SVIDs.
func (i *Issuer) trustBundle() error {
	domain, err := spiffeid.TrustDomainFromString(i.conf.URL)
	if err != nil || domain.IDString() != i.conf.URL {
		return configError("url", "is a trust domain: spiffe://example.org")
	}
	if len(i.conf.Keys) == 0 || i.conf.KeysURL != "" {
		return configError("keys",
			"the trust bundle of a SPIFFE trust domain comes from a file: spire-server bundle show -format spiffe")
	}
	i.domain = domain
	if bytes.HasPrefix(bytes.TrimSpace(i.conf.Keys), []byte("-----BEGIN")) {
		b, err := x509bundle.Parse(domain, i.conf.Keys)
		if err != nil {
			return configError("keys", "are not certificates in PEM")
		}
		i.bundle = spiffebundle.FromX509Bundle(b)
	} else if i.bundle, err = spiffebundle.Parse(domain, i.conf.Keys); err != nil {
		return configError("keys", "are not a SPIFFE trust bundle: spire-server bundle show -format spiffe")
	}
	var set keySet
	for kid, key := range i.bundle.JWTAuthorities() {
		if isUsableKey(key) {
			set = append(set, jose.JSONWebKey{Key: key, KeyID: kid})
		}
	}
	if n := len(i.bundle.X509Authorities()); n == 0 && len(set) == 0 || n > maxKeys || len(set) > maxKeys {
		return configError("keys", "a trust bundle has between 1 and %d authorities of each kind", maxKeys)
	}
	i.keys = staticKeys(set)
	return nil
}

// trustDomainOf returns the trust domain of a SPIFFE ID, in the form "spiffe://example.org".
func trustDomainOf(subject string) (string, bool) {
	id, err := spiffeid.FromString(subject)
	if err != nil {
		return "", false
	}
	return id.TrustDomain().IDString(), true
}

// TrustDomain returns the trust domain that an X.509-SVID names, in the form
// "spiffe://example.org". It does not verify the certificate.
func TrustDomain(cert *x509.Certificate) (string, bool) {
	id, err := x509svid.IDFromCert(cert)
	if err != nil {
		return "", false
	}
	return id.TrustDomain().IDString(), true
}

// VerifySVID verifies an X.509-SVID (SPIFFE X509-SVID, section 5). The client must already have
// proven in the TLS handshake that it holds the private key. The `now` argument is the cluster's
// current time.
func (i *Issuer) VerifySVID(chain []*x509.Certificate, now time.Time) (*Assertion, error) {
	if i.bundle == nil {
		return nil, reject(OtherIssuer)
	}
	if len(chain) == 0 || len(chain) > maxChain {
		return nil, reject(Malformed)
	}
	// i.bundle covers only the issuer's trust domain, so certificates from other trust domains fail
	// verification.
	id, _, err := x509svid.Verify(chain, i.bundle, x509svid.WithTime(now))
	if err != nil {
		return nil, reject(Chain)
	}
	claims := Claims{"sub": id.String()}
	withSPIFFE(claims)
	return &Assertion{Claims: claims, Expires: chain[0].NotAfter, ID: sha256.Sum256(chain[0].Raw)}, nil
}

// withSPIFFE adds the components of the subject's SPIFFE ID to the claims.
func withSPIFFE(claims Claims) {
	if id, err := spiffeid.FromString(claims["sub"]); err == nil {
		claims[ClaimTrustDomain], claims[ClaimPath] = id.TrustDomain().Name(), id.Path()
	}
}
