package issuertest

import (
	"fmt"
	"maps"
	"net/http"
	"sync"
	"testing"
)

// ClientID is the OAuth client for which a Provider issues ID tokens.
const ClientID = "hizo"

// Provider is a fake OpenID provider. It returns whatever responses the test sets, and does not
// validate requests.
type Provider struct {
	*Issuer

	replying sync.Mutex
	status   int
	body     string
	posts    []*http.Request
}

// NewProvider starts a Provider.
func NewProvider(t testing.TB) *Provider {
	p := &Provider{Issuer: New(t), status: http.StatusServiceUnavailable}
	p.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPost:
			_ = r.ParseForm()
			p.replying.Lock()
			defer p.replying.Unlock()
			p.posts = append(p.posts, r)
			w.Header().Set("Location", "/token") // only matters if the test has set a 3xx status
			w.WriteHeader(p.status)
			fmt.Fprint(w, p.body)
		case r.URL.Path == "/keys":
			p.Serve(w, r)
		default:
			fmt.Fprintf(w, `{"issuer": "%[1]s", "jwks_uri": "%[1]s/keys", "authorization_endpoint": "%[1]s/auth",
				"token_endpoint": "%[1]s/token", "device_authorization_endpoint": "%[1]s/device"}`, p.URL)
		}
	})
	return p
}

// Reply sets the response to all later POST requests.
func (p *Provider) Reply(status int, body string) {
	p.replying.Lock()
	defer p.replying.Unlock()
	p.status, p.body = status, body
}

// ReplyToken makes the provider respond with an ID token that has the claims iss, aud, iat and exp.
// Entries in the changes map add or override claims, and a nil value removes a claim.
func (p *Provider) ReplyToken(changes map[string]any) {
	now := p.Now().Unix()
	claims := map[string]any{"iss": p.URL, "aud": ClientID, "iat": now, "exp": now + 3600}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	p.Reply(http.StatusOK, fmt.Sprintf(`{"id_token": %q}`, p.Sign(claims)))
}

// ReplyDeviceCode makes the provider respond with a device code that expires after the given number
// of seconds. The response specifies no polling interval.
func (p *Provider) ReplyDeviceCode(seconds int) {
	p.Reply(http.StatusOK,
		fmt.Sprintf(`{"device_code": "the-device-code", "user_code": "BCDF-GHJK", "verification_uri": %q, "expires_in": %d}`, p.URL, seconds))
}

// Posts returns the POST requests received since the previous call to Posts.
func (p *Provider) Posts() []*http.Request {
	p.replying.Lock()
	defer p.replying.Unlock()
	posts := p.posts
	p.posts = nil
	return posts
}
