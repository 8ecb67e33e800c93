// Package issuertest provides fakes for testing workload identity. Issuer signs tokens like those
// of Kubernetes, GitHub Actions and GitLab, and publishes its keys over TLS. TrustDomain is a
// SPIFFE trust domain with a Workload API.
//
//	ci := issuertest.New(t)
//	token := ci.GitHub(audience, map[string]any{"ref": "refs/heads/main"})
//
// The tokens in testdata have the structure of real Kubernetes, GitHub and GitLab tokens, with
// invented values.
package issuertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"embed"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/google/uuid"
)

//go:embed testdata
var shapes embed.FS

// Issuer is a fake OIDC issuer that signs tokens. It serves its discovery document and keys at URL,
// over TLS on loopback.
type Issuer struct {
	URL string
	CA  []byte // server certificate in PEM
	// Now is the issuer's clock.
	Now func() time.Time
	// Fetched counts how often the issuer has served its keys.
	Fetched atomic.Int64

	t      testing.TB
	server *httptest.Server

	mu      sync.Mutex
	keys    []jose.JSONWebKey // private keys; the last key signs
	handler http.HandlerFunc  // if not nil, handles requests instead of the Serve method
}

var rsaKey = sync.OnceValue(func() *rsa.PrivateKey {
	k, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		panic(err)
	}
	return k
})

// New starts an issuer with one RSA key. It signs with RS256, as Kubernetes, GitHub and GitLab do.
func New(t testing.TB) *Issuer {
	t.Helper()
	i := &Issuer{t: t, Now: time.Now}
	i.keys = []jose.JSONWebKey{{Key: rsaKey(), KeyID: "rsa-1", Algorithm: "RS256", Use: "sig"}}
	i.server = httptest.NewTLSServer(http.HandlerFunc(i.serve))
	t.Cleanup(i.server.Close)
	i.URL = i.server.URL
	i.CA = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: i.server.Certificate().Raw})
	return i
}

func (i *Issuer) serve(w http.ResponseWriter, r *http.Request) {
	i.mu.Lock()
	response := i.handler
	i.mu.Unlock()
	if response != nil {
		response(w, r)
		return
	}
	i.Serve(w, r)
}

// Serve is the default handler. It serves the OIDC discovery document and the public keys.
func (i *Issuer) Serve(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		fmt.Fprintf(w, `{"issuer": %q, "jwks_uri": %q}`, i.URL, i.URL+"/keys")
	case "/keys":
		// Like a Kubernetes API server, serve the keys only with the JWKS media type.
		if accept := r.Header.Get("Accept"); accept != "" && !strings.Contains(accept, "application/jwk-set+json") &&
			!strings.Contains(accept, "*/*") {
			w.WriteHeader(http.StatusNotAcceptable)
			return
		}
		i.Fetched.Add(1)
		_, _ = w.Write(i.JWKS())
	default:
		http.NotFound(w, r)
	}
}

// SetHandler replaces the server's handler. nil restores the default.
func (i *Issuer) SetHandler(h http.HandlerFunc) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.handler = h
}

// JWKS returns the public keys as the issuer publishes them.
func (i *Issuer) JWKS() []byte {
	i.mu.Lock()
	defer i.mu.Unlock()
	var set jose.JSONWebKeySet
	for _, k := range i.keys {
		set.Keys = append(set.Keys, k.Public())
	}
	data, err := json.Marshal(set)
	i.must(err)
	return data
}

// Rotate makes the issuer sign with a new P-256 key. The old keys stay published unless drop is
// true.
func (i *Issuer) Rotate(kid string, drop bool) {
	i.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	i.must(err)
	i.mu.Lock()
	defer i.mu.Unlock()
	if drop {
		i.keys = nil
	}
	i.keys = append(i.keys, jose.JSONWebKey{Key: key, KeyID: kid, Algorithm: "ES256", Use: "sig"})
}

func (i *Issuer) must(err error) {
	i.t.Helper()
	if err != nil {
		i.t.Fatal(err)
	}
}

// Key returns the current signing key.
func (i *Issuer) Key() jose.JSONWebKey {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.keys[len(i.keys)-1]
}

// PublicKey returns the public half of the current signing key.
func (i *Issuer) PublicKey() any {
	k := i.Key()
	public := k.Public()
	return public.Key
}

// Sign returns a JWT with exactly the given claims.
func (i *Issuer) Sign(claims any) string {
	i.t.Helper()
	payload, err := json.Marshal(claims)
	i.must(err)
	return i.SignBytes(payload)
}

// SignBytes returns a JWT with exactly the given payload.
func (i *Issuer) SignBytes(payload []byte) string {
	i.t.Helper()
	k := i.Key()
	return SignWith(i.t, jose.SigningKey{Algorithm: jose.SignatureAlgorithm(k.Algorithm), Key: k}, payload)
}

// SignWith signs a payload with the given key and algorithm.
func SignWith(t testing.TB, key jose.SigningKey, payload []byte) string {
	t.Helper()
	signer, err := jose.NewSigner(key, (&jose.SignerOptions{}).WithType("JWT"))
	if err != nil {
		t.Fatal(err)
	}
	jws, err := signer.Sign(payload)
	if err != nil {
		t.Fatal(err)
	}
	text, err := jws.CompactSerialize()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// Claims returns the claims of a token that is valid for ten minutes. The `system` argument selects
// the format: "kubernetes", "github" or "gitlab". Entries in `changes` override claims, and a nil
// value removes a claim.
func (i *Issuer) Claims(system, audience string, changes map[string]any) map[string]any {
	i.t.Helper()
	data, err := shapes.ReadFile("testdata/" + system + ".json")
	i.must(err)
	var claims map[string]any
	i.must(json.Unmarshal(data, &claims))
	now := i.Now()
	claims["iss"], claims["jti"] = i.URL, uuid.NewString()
	claims["iat"], claims["nbf"], claims["exp"] = now.Unix(), now.Unix(), now.Add(10*time.Minute).Unix()
	if _, many := claims["aud"].([]any); many {
		claims["aud"] = []string{audience}
	} else {
		claims["aud"] = audience
	}
	for name, value := range changes {
		if claims[name] = value; value == nil {
			delete(claims, name)
		}
	}
	return claims
}

// Kubernetes returns a projected token for the service account "train" in the namespace "ml".
func (i *Issuer) Kubernetes(audience string, changes map[string]any) string {
	i.t.Helper()
	return i.Sign(i.Claims("kubernetes", audience, changes))
}

// GitHub returns a token for a run of the workflow "train" on the main branch of org/model.
func (i *Issuer) GitHub(audience string, changes map[string]any) string {
	i.t.Helper()
	return i.Sign(i.Claims("github", audience, changes))
}

// GitLab returns a token for a job on the main branch of org/model.
func (i *Issuer) GitLab(audience string, changes map[string]any) string {
	i.t.Helper()
	return i.Sign(i.Claims("gitlab", audience, changes))
}
