package issuer

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// Additional rejection reasons that apply only to single sign-on logins.
const (
	Unavailable  Why = "the identity provider does not respond"
	WrongClient  Why = "the identity provider does not accept the client id or secret for this kind of login"
	Denied       Why = "the identity provider has rejected the login"
	NoDeviceCode Why = "the identity provider offers no device code"
	OtherNonce   Why = "the ID token belongs to another login"
	Pending      Why = "the user has not decided yet"
	SlowDown     Why = "the identity provider wants to be asked less often"
)

// ProviderConfig describes an OpenID provider for single sign-on, and the OAuth client credentials
// that the cluster uses with that provider.
type ProviderConfig struct {
	URL          string // exact value of the iss claim
	ClientID     string
	ClientSecret secret.Bytes // empty for a public OAuth client, which has no secret
	// PEM CA certificates for TLS to the provider; if empty, the system roots are used
	CA    []byte
	Local bool
}

// Provider is an OpenID Connect client that authenticates users. It stores no tokens and never
// retries a request. An error from the identity provider is returned as a *Rejection, which omits
// the provider's error text. Provider is safe for concurrent use.
type Provider struct {
	conf     ProviderConfig
	verifier *Issuer
	remote   *remote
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
	if c.ClientID == "" || len(c.ClientID) > MaxAudience || !printable(c.ClientID) {
		return nil, configError("client_id", "is printable text of 1 to %d bytes", MaxAudience)
	}
	verifier, err := New(Config{
		Kind: OIDC, URL: c.URL, Audiences: []string{c.ClientID}, Algorithms: Algorithms(), CA: c.CA, Local: c.Local,
		MaxAge: maxIDTokenAge,
	}, fetcher)
	if err != nil {
		return nil, err
	}
	return &Provider{conf: c, verifier: verifier, remote: verifier.keys.(*remote)}, nil
}

// CheckDiscovery fetches the provider's discovery document and keys. A *ConfigError says what is
// missing.
func (p *Provider) CheckDiscovery(ctx context.Context, deviceCode bool) error {
	if _, fresh := p.remote.discovered(); !fresh {
		p.remote.refresh(ctx, fetchTimeout) // a retry would have a new Provider, and so start over
	}
	e, err := p.endpoints(ctx)
	switch why := p.verifier.FetchFailure(); {
	case why != "":
		return configError("url",
			"the provider's discovery document and keys can't be read: %s. The URL must equal the provider's issuer, a final slash included", why)
	case err != nil:
		return configError("url", "the provider names no https addresses for the logins of people")
	case deviceCode && checkURL("", e.Device) != nil:
		return configError("device_code", "%s: switch it on there, or leave out --device-code", NoDeviceCode)
	}
	return nil
}

func (p *Provider) endpoints(ctx context.Context) (endpoints, error) {
	e, fresh := p.remote.discovered()
	if !fresh {
		p.remote.refresh(ctx, loginWait)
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

// AuthorizationURL returns the URL at which the user logs in.
func (p *Provider) AuthorizationURL(ctx context.Context, f CodeFlow) (string, error) {
	e, err := p.endpoints(ctx)
	if err != nil {
		return "", err
	}
	challenge := sha256.Sum256([]byte(f.Verifier))
	query := url.Values{
		"response_type": {"code"}, "scope": {"openid"}, "client_id": {p.conf.ClientID}, "redirect_uri": {f.RedirectURL},
		"state": {f.State}, "nonce": {f.Nonce},
		"code_challenge_method": {"S256"}, "code_challenge": {base64.RawURLEncoding.EncodeToString(challenge[:])},
	}.Encode()
	if strings.Contains(e.Authorization, "?") {
		return e.Authorization + "&" + query, nil
	}
	return e.Authorization + "?" + query, nil
}

// Redeem exchanges an authorization code for an ID token, and returns the token's subject, which
// identifies the user. The now argument is the cluster's current time.
func (p *Provider) Redeem(ctx context.Context, f CodeFlow, code string, now time.Time) (string, error) {
	form := url.Values{
		"grant_type": {"authorization_code"}, "code": {code}, "redirect_uri": {f.RedirectURL},
		"code_verifier": {f.Verifier},
	}
	return p.subject(ctx, form, f.Nonce, now)
}

// DeviceCode is a device authorization response (RFC 8628, section 3.2).
type DeviceCode struct {
	Code     string `json:"device_code"` // at most 2 KiB
	UserCode string `json:"user_code"`   // UserCode and URL contain only printable characters
	URL      string `json:"verification_uri"`
	Lifetime int64  `json:"expires_in"` // seconds, at least 1
	Interval int64  `json:"interval"`   // seconds between two polls, 1 to 60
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
	d := &DeviceCode{Interval: 5}
	if err := p.post(ctx, e, e.Device, url.Values{"scope": {"openid"}}, d); err != nil {
		return nil, err
	}
	if d.Code == "" || len(d.Code) > 2<<10 || d.Lifetime < 1 || checkURL("", d.URL) != nil ||
		d.UserCode == "" || len(d.UserCode) > 64 || !printable(strings.ReplaceAll(d.UserCode, " ", "")) {
		return nil, reject(Malformed)
	}
	d.Interval = min(max(d.Interval, 1), 60)
	return d, nil
}

// PollDevice asks the provider once whether the user has approved the login (RFC 8628, section
// 3.4). On approval, it returns the sub claim of the user's ID token. If the error's reason is
// Pending, SlowDown or Unavailable, the caller should poll again later.
func (p *Provider) PollDevice(ctx context.Context, code string, now time.Time) (string, error) {
	return p.subject(ctx, url.Values{
		"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {code},
	}, "", now)
}

func (p *Provider) subject(ctx context.Context, grant url.Values, nonce string, now time.Time) (string, error) {
	e, err := p.endpoints(ctx)
	if err != nil {
		return "", err
	}
	var response struct {
		IDToken string `json:"id_token"`
	}
	if err := p.post(ctx, e, e.Token, grant, &response); err != nil {
		return "", err
	}
	return p.verify(ctx, response.IDToken, nonce, now)
}

// post sends a form with the client's credentials (RFC 6749, section 2.3.1). It does not follow
// redirects, because that would send the form a second time.
func (p *Provider) post(ctx context.Context, e endpoints, to string, form url.Values, out any) error {
	ctx, cancel := context.WithTimeout(ctx, loginWait)
	defer cancel()
	password := string(p.conf.ClientSecret.Reveal())
	inForm := slices.Contains(e.AuthMethods, "client_secret_post") &&
		!slices.Contains(e.AuthMethods, "client_secret_basic")
	form.Set("client_id", p.conf.ClientID)
	if password != "" && inForm {
		form.Set("client_secret", password)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, strings.NewReader(form.Encode()))
	if err != nil {
		return reject(Malformed)
	}
	req.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Accept": {"application/json"}}
	if password != "" && !inForm {
		req.SetBasicAuth(url.QueryEscape(p.conf.ClientID), url.QueryEscape(password))
	}
	resp, err := p.remote.transport.RoundTrip(req)
	if err != nil {
		return reject(Unavailable)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	defer clear(data)
	switch {
	case err != nil || resp.StatusCode >= http.StatusInternalServerError:
		return reject(Unavailable)
	case resp.StatusCode == http.StatusTooManyRequests:
		return reject(SlowDown)
	case resp.StatusCode != http.StatusOK:
		return reject(oauthError(data))
	case json.Unmarshal(data, out) != nil:
		return reject(Malformed)
	}
	return nil
}

// oauthError reads an error response (RFC 6749, section 5.2, and RFC 8628, section 3.5).
func oauthError(data []byte) Why {
	var response struct{ Error string }
	_ = json.Unmarshal(data, &response) // a malformed body results in the default reason, Denied
	switch response.Error {
	case "authorization_pending":
		return Pending
	case "slow_down":
		return SlowDown
	case "expired_token":
		return Expired
	case "invalid_client", "unauthorized_client":
		return WrongClient
	}
	return Denied
}
