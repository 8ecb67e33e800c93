// Package issuer verifies the identities of workloads. It supports JWTs from OIDC issuers (such as
// Kubernetes, GitHub and GitLab), and SPIFFE X.509-SVIDs and JWT-SVIDs. The Provider type verifies
// users' ID tokens for single sign-on.
//
// A token can't choose how it is verified. The configuration says which algorithms are allowed. The
// keys come from the issuer's own key set, which is configured or fetched over verified TLS. Keys,
// certificates and URLs in the header of a token are ignored. The size of all unauthenticated input
// is checked before it is decoded.
//
// The package stores nothing. After a restart, it fetches the keys again.
package issuer

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// Kinds of issuers.
const (
	OIDC   = "oidc"
	SPIFFE = "spiffe"
)

// Leeway is the maximum allowed clock skew between an issuer and the cluster.
const Leeway = 30 * time.Second

// Limits of the configuration of an issuer.
const (
	MaxURL       = 512
	MaxAudiences = 16
	MaxAudience  = 256
	MaxKeySet    = 256 << 10 // maximum size of a key set or a trust bundle, in bytes
	MaxCA        = 64 << 10  // maximum size in bytes
	MaxAge       = 366 * 24 * time.Hour
)

// DefaultMaxAge is the default maximum age of a token. It allows for kubelets, which may use a
// token for slightly more than 24 hours.
const DefaultMaxAge = 25 * time.Hour

// Algorithms returns the signature algorithms that an issuer may use (RFC 7518, section 3.1, and
// RFC 8037). The list excludes "none" and the HMAC algorithms. With HMAC, anyone who can verify a
// token can also forge tokens.
func Algorithms() []string {
	return []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
}

// DefaultAlgorithms are the algorithms that nearly every issuer uses.
func DefaultAlgorithms() []string { return []string{"RS256", "ES256"} }

// Config describes an issuer.
type Config struct {
	Kind       string
	URL        string // exact value of the iss claim, or a SPIFFE trust domain such as "spiffe://example.org"
	Audiences  []string
	Algorithms []string
	Keys       []byte // a static JWKS, or a SPIFFE trust bundle (JSON or PEM); if empty, keys are fetched
	KeysURL    string // URL of the JWKS; if empty, it is found by OIDC discovery
	CA         []byte // PEM CA certificates for TLS to the issuer; if empty, the system roots are used
	Local      bool   // allow fetching keys from loopback, link-local and similar addresses
	MaxAge     time.Duration
}

// ConfigError says what is wrong with a Config.
type ConfigError struct{ Field, Problem string }

func (e *ConfigError) Error() string { return e.Field + ": " + e.Problem }

func configError(field, format string, args ...any) error {
	return &ConfigError{Field: field, Problem: fmt.Sprintf(format, args...)}
}

// Issuer verifies the assertions of one identity provider. It is safe for concurrent use.
type Issuer struct {
	conf       Config
	keys       keySource
	domain     spiffeid.TrustDomain // set only for a SPIFFE issuer
	bundle     *spiffebundle.Bundle // set only for a SPIFFE issuer
	unknownKey atomic.Int64         // when a token with an unknown key was last rejected, in Unix seconds
}

// LastUnknownKey returns when the Issuer last rejected a token signed with an unknown key, in Unix
// seconds, or 0 if never. Anyone can forge a token with an unknown key, so a recent time does not
// prove that the issuer changed its keys.
func (i *Issuer) LastUnknownKey() int64 { return i.unknownKey.Load() }

// keySource finds the keys that may have signed a token. kid is empty if the token names no key.
type keySource interface {
	find(ctx context.Context, kid string) ([]jose.JSONWebKey, error)
}

// New validates a configuration and returns its Issuer. If the configuration has no static keys,
// the Fetcher fetches them on first use.
func New(c Config, fetcher *Fetcher) (*Issuer, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	i := &Issuer{conf: c}
	if c.Kind == SPIFFE {
		return i, i.trustBundle()
	}
	if len(c.Keys) > 0 {
		set, err := parseKeySet(c.Keys)
		if err != nil {
			return nil, err
		}
		i.keys = staticKeys(set)
		return i, nil
	}
	remote, err := newRemote(c, fetcher)
	if err != nil {
		return nil, err
	}
	i.keys = remote
	return i, nil
}

func (c *Config) check() error {
	switch {
	case c.Kind != OIDC && c.Kind != SPIFFE:
		return configError("kind", "is %s or %s", OIDC, SPIFFE)
	case len(c.Audiences) == 0:
		return configError("audiences", "name at least one audience for the tokens of the issuer")
	case len(c.Audiences) > MaxAudiences:
		return configError("audiences", "has at most %d", MaxAudiences)
	case len(c.Algorithms) == 0:
		return configError("algorithms", "name at least one of %s", strings.Join(Algorithms(), ", "))
	case len(c.Keys) > MaxKeySet:
		return configError("keys", "has more than %d bytes", MaxKeySet)
	case len(c.CA) > MaxCA:
		return configError("ca", "has more than %d bytes", MaxCA)
	case c.MaxAge <= 0 || c.MaxAge > MaxAge:
		return configError("max_age", "is between a second and a year")
	case len(c.Keys) > 0 && (c.KeysURL != "" || len(c.CA) > 0 || c.Local):
		return configError("keys", "come from a file or from the network, not from both")
	}
	for _, a := range c.Audiences {
		if a == "" || len(a) > MaxAudience || !printable(a) {
			return configError("audiences", "an audience is printable text of at most %d bytes", MaxAudience)
		}
	}
	for _, a := range c.Algorithms {
		if !slices.Contains(Algorithms(), a) {
			return configError("algorithms", "%q is not one of %s", a, strings.Join(Algorithms(), ", "))
		}
	}
	if c.Kind == SPIFFE {
		return nil
	}
	if err := checkURL("url", c.URL); err != nil {
		return err
	}
	if c.KeysURL != "" {
		return checkURL("keys_url", c.KeysURL)
	}
	return nil
}

// checkURL accepts only https URLs without user information or a fragment. If `field` is "url" (the
// URL that identifies the issuer), a query string is rejected too.
func checkURL(field, text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" || u.Host == "" || len(text) > MaxURL || !printable(text) {
		return configError(field, "is https://HOST[:PORT][/PATH], of at most %d bytes", MaxURL)
	}
	if u.User != nil || u.Fragment != "" || field == "url" && u.RawQuery != "" {
		return configError(field, "carries no user, query or fragment")
	}
	return nil
}

func printable(s string) bool {
	for i := range len(s) {
		if s[i] < 0x21 || s[i] > 0x7e {
			return false
		}
	}
	return true
}

// Assertion is the content of a verified token or certificate: what an issuer states about a
// machine.
type Assertion struct {
	Claims  Claims
	Expires time.Time
	// Issued is the earliest time at which the token may have been issued, allowing for clock skew.
	// It is zero for a certificate.
	Issued time.Time
	// ID is unique among the assertions of an issuer. The cluster stores the IDs of single-use
	// assertions to prevent replay.
	ID [sha256.Size]byte
}

// Rejection is the error for an invalid assertion. Its text never quotes the assertion.
type Rejection struct {
	Why Why
	// ProviderText is the error that a single sign-on provider has reported, as one short line of
	// printable characters. It is untrusted: show it to the user, but do not log or audit it.
	ProviderText string
	// ViaBrowser means that the error came in a redirect, so the client may have made it up.
	ViaBrowser bool
}

// Describe returns the reason and the provider's text, for the user.
func (r *Rejection) Describe() string {
	if r.ProviderText == "" {
		return string(r.Why)
	}
	return string(r.Why) + `; the provider reports "` + r.ProviderText + `"`
}

// Why is the reason for a Rejection. It is written to audit records, so it is always one of a fixed
// set of texts.
type Why string

// Reasons for rejecting an assertion.
const (
	Malformed     Why = "malformed"
	Oversize      Why = "too large"
	Algorithm     Why = "signature algorithm not allowed"
	UnknownKey    Why = "signed with an unknown key"
	NoKeys        Why = "the issuer's keys cannot be fetched"
	Signature     Why = "wrong signature"
	OtherIssuer   Why = "another issuer"
	OtherAudience Why = "for another audience"
	Expired       Why = "expired"
	NotYet        Why = "not valid yet"
	TooOld        Why = "too old"
	NoSubject     Why = "without a subject"
	Chain         Why = "certificate not of the trust domain"
	NoIssuer      Why = "no such issuer"
	NoBinding     Why = "no binding matches"
	Ambiguous     Why = "bindings of several workloads match"
)

func (r *Rejection) Error() string { return "assertion rejected: " + string(r.Why) }

func reject(why Why) error { return &Rejection{Why: why} }

// Reason returns the reason of a Rejection, and false for any other error.
func Reason(err error) (Why, bool) {
	if r, ok := errors.AsType[*Rejection](err); ok {
		return r.Why, true
	}
	return "", false
}
