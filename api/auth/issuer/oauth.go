package issuer

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
)

// Additional rejection reasons that apply only to single sign-on logins.
const (
	Unavailable  Why = "the identity provider does not respond"
	WrongClient  Why = "the identity provider does not accept the client id or secret for this kind of login"
	WrongRequest Why = "the identity provider does not accept the cluster's request"
	Denied       Why = "access was denied at the identity provider"
	Failed       Why = "the identity provider has rejected the login"
	NoDeviceCode Why = "the identity provider offers no device code"
	NoIDToken    Why = "the identity provider has sent no ID token"
	OtherNonce   Why = "the ID token belongs to another login"
	Pending      Why = "the user has not decided yet"
	SlowDown     Why = "the identity provider wants to be asked less often"
)

// oauthReasons maps OAuth error codes to rejection reasons. It covers the codes of RFC 6749
// (sections 4.1.2.1 and 5.2), RFC 8628 (section 3.5) and OpenID Connect Core 1.0 (section 3.1.2.6),
// and some provider-specific codes.
var oauthReasons = map[string]Why{
	"authorization_pending": Pending,
	"slow_down":             SlowDown,
	"rate_limit_exceeded":   SlowDown, // Google
	"expired_token":         Expired,

	"server_error":            Unavailable,
	"temporarily_unavailable": Unavailable,

	"invalid_client":      WrongClient,
	"unauthorized_client": WrongClient,

	"invalid_request":           WrongRequest,
	"invalid_scope":             WrongRequest,
	"unsupported_grant_type":    WrongRequest,
	"unsupported_response_type": WrongRequest,

	"access_denied":          Denied,
	"consent_required":       Denied,
	"authorization_declined": Denied, // Entra ID
	"admin_policy_enforced":  Denied, // Google
	"org_internal":           Denied, // Google
}

// maxProviderText is the maximum number of bytes of an identity provider's message that an error
// includes.
const maxProviderText = 512

// OAuthError returns the *Rejection for an OAuth error code and its description. Both strings are
// untrusted and can be empty. The strings in secrets are redacted from the result.
func OAuthError(code, description string, secrets ...string) *Rejection {
	if description != "" {
		description = ": " + description
	}
	return &Rejection{Why: cmp.Or(oauthReasons[code], Failed), ProviderText: sanitize(code+description, secrets...)}
}

// sanitize makes a provider's text safe to show between double quotes. The result is one line of
// printable characters, and is truncated after maxProviderText bytes.
func sanitize(text string, secrets ...string) string {
	var pairs []string
	for _, s := range secrets {
		if s != "" {
			pairs = append(pairs, s, "***", url.QueryEscape(s), "***")
		}
	}
	redact := strings.NewReplacer(pairs...).Replace
	text = redact(html.UnescapeString(redact(text))) // Google escapes its descriptions for HTML
	text = strings.ReplaceAll(text, `"`, "'")
	text = strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }), " ")
	if len(text) > maxProviderText {
		text = text[:maxProviderText] + "…"
	}
	return strings.ToValidUTF8(text, "")
}

// isMismatch reports whether err means that the provider rejected the OAuth client or the format of
// the request, rather than the user or the authorization code. After this kind of rejection, the
// code can still be redeemed.
func isMismatch(err error) bool {
	why, _ := Reason(err)
	return why == WrongClient || why == WrongRequest
}

// Client authentication methods (OpenID Connect Core 1.0, section 9).
const (
	authPost  = "client_secret_post"
	authBasic = "client_secret_basic"
	authNone  = "none"
)

// authMethods returns the OAuth client authentication methods to try, in order. Trial and error is
// needed because the discovery document lists all methods that the provider supports, but a client
// may be registered for only one of them.
func (p *Provider) authMethods(e endpoints, c *oauthClient) []string {
	if len(c.secret.Reveal()) == 0 {
		return []string{authNone}
	}
	methods := []string{authBasic, authPost}
	if slices.Contains(e.AuthMethods, authPost) {
		slices.Reverse(methods) // the method that Google and Entra ID document
	}
	if c == p.device {
		// Also try without authentication: in the device flow, Entra ID treats every client as a
		// public client, even one that has a secret.
		methods = append(methods, authNone)
	}
	return methods
}

// post sends a form to an endpoint, and decodes the JSON response into out. If the provider rejects
// the client or the request format (see isMismatch), post tries the next client authentication
// method. If every method is rejected, post returns the first error.
func (p *Provider) post(ctx context.Context, e endpoints, c *oauthClient, to string, form url.Values, out any) error {
	methods := p.authMethods(e, c)
	if last, ok := c.accepted.Load(to == e.Token); ok {
		others := slices.DeleteFunc(methods, func(m string) bool { return m == last })
		methods = append([]string{last.(string)}, others...)
	}
	var first error
	for _, method := range methods {
		err := p.postOnce(ctx, c, method, to, maps.Clone(form), out)
		if isMismatch(err) {
			first = cmp.Or(first, err)
			continue
		}
		if why, _ := Reason(err); err == nil || why == Pending {
			c.accepted.Store(to == e.Token, method)
		}
		return err
	}
	return first
}

// requestTimeout limits a request to the provider that cannot continue in the background. It is
// long, because a request that is canceled may have used up the user's one-time code.
const requestTimeout = 20 * time.Second

// postOnce sends a form with the client's credentials (RFC 6749, section 2.3.1). It does not follow
// redirects, because that would send the form a second time.
func (p *Provider) postOnce(ctx context.Context, c *oauthClient, method, to string, form url.Values, out any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	password := string(c.secret.Reveal())
	basic := base64.StdEncoding.EncodeToString([]byte(url.QueryEscape(c.id) + ":" + url.QueryEscape(password)))
	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Accept": {"application/json"}}
	switch method {
	case authBasic:
		// Send the client ID only in the header. Okta rejects a request that has the ID in both the
		// header and the form.
		header.Set("Authorization", "Basic "+basic)
	case authPost:
		form.Set("client_secret", password)
		fallthrough
	default:
		form.Set("client_id", c.id)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, strings.NewReader(form.Encode()))
	if err != nil {
		return reject(Malformed)
	}
	req.Header = header
	resp, err := p.remote.transport.RoundTrip(req)
	if err != nil {
		return reject(Unavailable)
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	defer clear(data)
	if err != nil {
		return reject(Unavailable)
	}
	// Pass the request's secrets so that they are redacted. The provider's error message might echo
	// them, and that message is shown to unauthenticated callers.
	if err := responseError(resp.StatusCode, data, basic, password, form.Get("device_code"),
		form.Get("code_verifier")); err != nil {
		return err
	}
	if json.Unmarshal(data, out) != nil {
		return reject(Malformed)
	}
	return nil
}

// responseError returns the *Rejection for an error response (RFC 6749, section 5.2), and nil for a
// successful response. It classifies errors by the OAuth error code in the body, because providers
// differ in their HTTP status codes.
func responseError(status int, body []byte, secrets ...string) error {
	var response struct {
		Code        string `json:"error"`
		Description string `json:"error_description"`
		GoogleCode  string `json:"error_code"`
		OktaCode    string `json:"errorCode"`
		OktaSummary string `json:"errorSummary"`
	}
	_ = json.Unmarshal(body, &response) // for a malformed body, the status alone is reported
	code := cmp.Or(response.Code, response.GoogleCode, response.OktaCode)
	if code == "" && status == http.StatusOK {
		return nil
	}
	description := cmp.Or(response.Description, response.OktaSummary)
	r := OAuthError(cmp.Or(code, fmt.Sprint("HTTP status ", status)), description, secrets...)
	switch {
	case status >= http.StatusInternalServerError:
		r.Why = Unavailable
	case status == http.StatusTooManyRequests:
		r.Why = SlowDown
	case status == http.StatusUnauthorized && code == "":
		r.Why = WrongClient
	}
	return r
}
