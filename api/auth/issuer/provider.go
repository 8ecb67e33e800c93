package issuer

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// ProviderConfig describes an OpenID provider for single sign-on, and the OAuth client credentials
// that the cluster uses with that provider.
type ProviderConfig struct {
	URL          string // exact value of the iss claim
	ClientID     string
	ClientSecret secret.Bytes // empty for a public OAuth client, which has no secret
	// DeviceClientID and DeviceClientSecret are separate OAuth client credentials for the device
	// flow. Google needs them, because it requires a different client type for each flow. If
	// DeviceClientID is empty, ClientID is used for both flows.
	DeviceClientID     string
	DeviceClientSecret secret.Bytes
	// PEM CA certificates for TLS to the provider; if empty, the system roots are used
	CA    []byte
	Local bool

	Scopes      []string // OAuth scopes to request in addition to "openid"
	GroupsClaim string   // the claim that lists the user's groups; empty to ignore groups
}

const maxScopes = 16

// scope returns the value of the scope parameter (RFC 6749, section 3.3).
func (c *ProviderConfig) scope() string {
	return strings.Join(append([]string{"openid"}, c.Scopes...), " ")
}

// Provider is an OpenID Connect client that authenticates users. It stores no tokens, and is safe
// for concurrent use. An error from the identity provider is returned as a *Rejection.
//
// Provider retries a request only if the identity provider rejected the client or the request
// format. The retry uses another client authentication method, or adds PKCE.
type Provider struct {
	conf            ProviderConfig
	verifier        *Issuer
	remote          *remote
	browser, device *oauthClient
	devicePKCE      atomic.Bool // whether the provider has required PKCE in the device flow
}

// oauthClient holds the OAuth client credentials for either the browser flow or the device flow.
type oauthClient struct {
	id     string
	secret secret.Bytes
	// accepted holds the client authentication method that worked last. The key is true for the
	// token endpoint, and false for the device endpoint. It is not the URL, which the provider can
	// change any number of times.
	accepted sync.Map
}

// endpoints are the parts of a discovery document that single sign-on needs.
type endpoints struct {
	Authorization string   `json:"authorization_endpoint"`
	Token         string   `json:"token_endpoint"`
	Device        string   `json:"device_authorization_endpoint"`
	AuthMethods   []string `json:"token_endpoint_auth_methods_supported"`
}

// NewProvider validates the configuration and returns a Provider, without using the network. Any
// error is a *ConfigError.
func NewProvider(c ProviderConfig, fetcher *Fetcher) (*Provider, error) {
	browser := &oauthClient{id: c.ClientID, secret: c.ClientSecret}
	device := &oauthClient{id: c.ClientID, secret: c.ClientSecret}
	if c.DeviceClientID != "" || len(c.DeviceClientSecret.Reveal()) > 0 {
		device.id, device.secret = c.DeviceClientID, c.DeviceClientSecret
	}
	for _, client := range [][2]string{{"client_id", browser.id}, {"device_client_id", device.id}} {
		if field, id := client[0], client[1]; id == "" || len(id) > MaxAudience || !printable(id) {
			return nil, configError(field, "is printable text of 1 to %d bytes", MaxAudience)
		}
	}
	invalid := func(s string) bool { return s == "" || len(s) > maxName || !printable(s) }
	if len(c.Scopes) > maxScopes || slices.ContainsFunc(c.Scopes, invalid) {
		return nil, configError("scopes", "give at most %d scopes, each of 1 to %d bytes without spaces", maxScopes,
			maxName)
	}
	if c.GroupsClaim != "" && invalid(c.GroupsClaim) {
		return nil, configError("groups_claim", "is printable text of 1 to %d bytes", maxName)
	}
	verifier, err := New(Config{
		Kind: OIDC, URL: c.URL, Audiences: []string{c.ClientID}, Algorithms: Algorithms(), CA: c.CA, Local: c.Local,
		MaxAge: maxIDTokenAge,
	}, fetcher)
	if err != nil {
		return nil, err
	}
	return &Provider{conf: c, verifier: verifier, remote: verifier.keys.(*remote), browser: browser, device: device}, nil
}

func (p *Provider) endpoints(ctx context.Context) (endpoints, error) {
	e, fresh := p.remote.discovered()
	if !fresh {
		wait := fetchTimeout
		if e.Token != "" { // the cached endpoints will do
			wait = slowAfter
		}
		p.remote.refresh(ctx, wait)
		e, _ = p.remote.discovered()
	}
	if checkURL("", e.Authorization) != nil || checkURL("", e.Token) != nil {
		return e, reject(Unavailable)
	}
	return e, nil
}

// CodeFlow is one authorization code flow (OpenID Connect Core 1.0, section 3.1). All fields except
// RedirectURL are random and used once.
type CodeFlow struct {
	RedirectURL  string
	State, Nonce string
	Verifier     string // PKCE code verifier: 43 to 128 characters (RFC 7636, section 4.1)
}

// NewVerifier returns a random PKCE code verifier (RFC 7636, section 4.1).
func NewVerifier() string { return rand.Text() + rand.Text() }

// withChallenge adds the PKCE code challenge for a verifier to a request (RFC 7636, section 4.3).
func withChallenge(request url.Values, verifier string) url.Values {
	challenge := sha256.Sum256([]byte(verifier))
	request.Set("code_challenge_method", "S256")
	request.Set("code_challenge", base64.RawURLEncoding.EncodeToString(challenge[:]))
	return request
}

// AuthorizationURL returns the URL at which the user logs in.
func (p *Provider) AuthorizationURL(ctx context.Context, f CodeFlow) (string, error) {
	e, err := p.endpoints(ctx)
	if err != nil {
		return "", err
	}
	return p.authorizationURL(e, f), nil
}

// authorizationURL builds the URL at which the user logs in. It adds a PKCE challenge even if the
// discovery document does not advertise PKCE, because Entra ID supports PKCE without advertising
// it.
func (p *Provider) authorizationURL(e endpoints, f CodeFlow) string {
	query := withChallenge(url.Values{
		"response_type": {"code"}, "scope": {p.conf.scope()}, "client_id": {p.browser.id},
		"redirect_uri": {f.RedirectURL}, "state": {f.State}, "nonce": {f.Nonce},
	}, f.Verifier).Encode()
	if strings.Contains(e.Authorization, "?") {
		return e.Authorization + "&" + query
	}
	return e.Authorization + "?" + query
}

func (f CodeFlow) grant(code string) url.Values {
	return url.Values{
		"grant_type": {"authorization_code"}, "code": {code}, "redirect_uri": {f.RedirectURL},
		"code_verifier": {f.Verifier},
	}
}

// Redeem exchanges an authorization code for an ID token, and returns the account that the token
// describes. The start argument is the cluster's time at the start of the call.
func (p *Provider) Redeem(ctx context.Context, f CodeFlow, code string, start time.Time) (*Account, error) {
	now := p.verifier.clockFrom(start)
	token, err := p.requestToken(ctx, p.browser, f.grant(code))
	if err != nil {
		return nil, err
	}
	return p.verify(ctx, token, p.browser.id, f.Nonce, now)
}

// DeviceFlow holds the secrets of one device flow (RFC 8628).
type DeviceFlow struct {
	Code     string // device code, at most 2 KiB
	Verifier string // PKCE code verifier; empty if the provider does not require PKCE
}

func (f DeviceFlow) grant() url.Values {
	grant := url.Values{"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {f.Code}}
	if f.Verifier != "" {
		grant.Set("code_verifier", f.Verifier)
	}
	return grant
}

// DeviceCode is a device authorization response (RFC 8628, section 3.2).
type DeviceCode struct {
	DeviceFlow
	UserCode, URL string // contain only printable characters
	Lifetime      int64  // seconds, at least 1
	Interval      int64  // seconds between two polls, 1 to 60
}

// BeginDevice starts the OAuth device flow by requesting a device code from the provider.
func (p *Provider) BeginDevice(ctx context.Context) (*DeviceCode, error) {
	e, err := p.endpoints(ctx)
	if err != nil {
		return nil, err
	}
	if checkURL("", e.Device) != nil {
		return nil, reject(NoDeviceCode)
	}
	// Try without PKCE first, and add it only if the provider rejects the request. RFC 8628 does
	// not define PKCE for the device flow, and Google, Entra ID and Okta do not document it.
	// Keycloak can require it, but does not say so in its discovery document.
	if !p.devicePKCE.Load() {
		if d, err := p.requestDeviceCode(ctx, e, ""); !isMismatch(err) {
			return d, err
		}
	}
	d, err := p.requestDeviceCode(ctx, e, NewVerifier())
	if err == nil {
		p.devicePKCE.Store(true)
	}
	return d, err
}

func (p *Provider) requestDeviceCode(ctx context.Context, e endpoints, verifier string) (*DeviceCode, error) {
	form := url.Values{"scope": {p.conf.scope()}}
	if verifier != "" {
		form = withChallenge(form, verifier)
	}
	var response struct {
		Code      string `json:"device_code"`
		UserCode  string `json:"user_code"`
		URL       string `json:"verification_uri"`
		GoogleURL string `json:"verification_url"`
		// Entra ID's v1.0 endpoint sends these numbers as JSON strings. json.Number accepts both
		// forms.
		Lifetime json.Number `json:"expires_in"`
		Interval json.Number `json:"interval"`
	}
	if err := p.post(ctx, e, p.device, e.Device, form, &response); err != nil {
		return nil, err
	}
	d := &DeviceCode{
		DeviceFlow: DeviceFlow{Code: response.Code, Verifier: verifier},
		UserCode:   response.UserCode, URL: cmp.Or(response.URL, response.GoogleURL), Interval: 5,
	}
	if interval, err := response.Interval.Int64(); err == nil {
		d.Interval = min(max(interval, 1), 60)
	}
	d.Lifetime, _ = response.Lifetime.Int64() // 0 if it is missing or not an integer
	if d.Code == "" || len(d.Code) > 2<<10 || d.Lifetime < 1 || checkURL("", d.URL) != nil ||
		d.UserCode == "" || len(d.UserCode) > 64 || !printable(strings.ReplaceAll(d.UserCode, " ", "")) {
		return nil, reject(Malformed)
	}
	return d, nil
}

// PollDevice asks the provider whether the user has approved the login (RFC 8628, section 3.4). On
// approval, it returns the account in the user's ID token. If the error's reason is Pending,
// SlowDown or Unavailable, the caller should poll again later.
func (p *Provider) PollDevice(ctx context.Context, f DeviceFlow, start time.Time) (*Account, error) {
	now := p.verifier.clockFrom(start)
	token, err := p.requestToken(ctx, p.device, f.grant())
	if err != nil {
		return nil, err
	}
	return p.verify(ctx, token, p.device.id, "", now)
}

// requestToken exchanges a grant for an ID token, which it does not verify.
func (p *Provider) requestToken(ctx context.Context, c *oauthClient, grant url.Values) (string, error) {
	e, err := p.endpoints(ctx)
	if err != nil {
		return "", err
	}
	var response struct {
		IDToken string `json:"id_token"`
	}
	if err := p.post(ctx, e, c, e.Token, grant, &response); err != nil {
		return "", err
	}
	if response.IDToken == "" {
		return "", reject(NoIDToken)
	}
	return response.IDToken, nil
}
