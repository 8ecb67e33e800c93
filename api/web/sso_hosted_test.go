package web

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

type object = map[string]any

// standIn is a strict fake OpenID provider that imitates Google, Entra ID or Okta. None of these
// providers documents PKCE for the device flow, so standIn rejects PKCE parameters in that flow.
// Its ID tokens have no profile or email claims, and its discovery document does not mention PKCE.
type standIn struct {
	*issuertest.Issuer
	deviations

	mu     sync.Mutex
	grants map[string]*grant // by authorization code or device code
}

// deviations describes how a provider differs from the RFCs.
type deviations struct {
	// checkClient returns the error response for a POST request, or nil. The step is "device" (the
	// device authorization request), "device_code" (a poll) or "authorization_code".
	checkClient func(r *http.Request, step string) object
	statuses    map[string]int // HTTP status by error code; the default is 400
	pending     []string       // error codes of the polls before the user decides, in turn
	denial      [2]string      // error code and description of the device flow
	// edit modifies a response or the claims of an ID token. See standIn.respond for the possible
	// values of the `what` argument.
	edit func(what string, response object)
}

type grant struct {
	client, nonce, challenge string
	polls                    int
	decided, approved        bool
}

func oauthError(code, description string) object {
	return object{"error": code, "error_description": description}
}

func startStandIn(t *testing.T, s *ssoSite, d deviations) *standIn {
	p := &standIn{Issuer: issuertest.New(t), deviations: d, grants: map[string]*grant{}}
	p.Now = s.clock.Now
	p.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		defer p.mu.Unlock()
		what, response := p.respond(r)
		p.edit(what, response)
		if what == "error" {
			code, _ := response["error"].(string)
			w.WriteHeader(cmp.Or(p.statuses[code], http.StatusBadRequest))
		}
		_ = json.NewEncoder(w).Encode(response)
	})
	return p
}

func clientOf(r *http.Request) (id, secret string) {
	id, secret, _ = r.BasicAuth()
	return cmp.Or(id, r.PostFormValue("client_id")), cmp.Or(secret, r.PostFormValue("client_secret"))
}

func (p *standIn) respond(r *http.Request) (what string, response object) {
	switch {
	case r.URL.Path == "/auth":
		return "page", object{}
	case r.URL.Path == "/keys":
		_ = json.NewDecoder(bytes.NewReader(p.JWKS())).Decode(&response)
		return "keys", response
	case r.Method == http.MethodGet:
		return "discovery", object{
			"issuer": p.URL, "jwks_uri": p.URL + "/keys", "authorization_endpoint": p.URL + "/auth",
			"token_endpoint": p.URL + "/token", "device_authorization_endpoint": p.URL + "/device",
			"token_endpoint_auth_methods_supported": []string{"client_secret_basic", "client_secret_post"},
		}
	}
	step := cmp.Or(strings.TrimPrefix(r.PostFormValue("grant_type"), "urn:ietf:params:oauth:grant-type:"), "device")
	if rejection := p.checkClient(r, step); rejection != nil {
		return "error", rejection
	}
	client, _ := clientOf(r)
	g := p.grants[r.PostFormValue("code")+r.PostFormValue("device_code")]
	challenge := sha256.Sum256([]byte(r.PostFormValue("code_verifier")))
	switch {
	case step != "authorization_code" && (r.PostForm.Has("code_challenge") || r.PostForm.Has("code_verifier")):
		return "error", oauthError("invalid_grant", "undocumented parameter")
	case step == "device":
		code := rand.Text()
		p.grants[code] = &grant{client: client}
		return "device", object{
			"device_code": code, "user_code": code, "verification_uri": p.URL, "expires_in": 900, "interval": 5,
		}
	case g == nil || g.client != client,
		step == "authorization_code" && g.challenge != base64.RawURLEncoding.EncodeToString(challenge[:]):
		return "error", oauthError("invalid_grant", "unknown code")
	case !g.decided:
		g.polls++
		return "error", oauthError(p.pending[(g.polls-1)%len(p.pending)], "")
	case !g.approved:
		return "error", oauthError(p.denial[0], p.denial[1])
	}
	now := p.Now().Unix()
	claims := object{"iss": p.URL, "aud": client, "sub": "erin-1", "iat": now, "exp": now + 3600}
	if g.nonce != "" {
		claims["nonce"] = g.nonce
	}
	p.edit("claims", claims)
	return "token", object{"id_token": p.Sign(claims)}
}

func (p *standIn) Visit(_ testing.TB, address, userCode, _ string, approve bool) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g := p.grants[userCode]; g != nil {
		g.decided, g.approved = true, approve
		return ""
	}
	u, _ := url.Parse(address)
	q, code := u.Query(), rand.Text()
	back := url.Values{"state": {q.Get("state")}, "error": {"access_denied"}, "error_description": {p.denial[1]}}
	if approve {
		// Providers add parameters of their own (RFC 6749, section 4.1.2, lets clients ignore them).
		back = url.Values{"state": {q.Get("state")}, "code": {code}, "session_state": {"1"}, "authuser": {"0"}}
		p.grants[code] = &grant{
			client: q.Get("client_id"), nonce: q.Get("nonce"), challenge: q.Get("code_challenge"),
			decided: true, approved: true,
		}
	}
	return q.Get("redirect_uri") + "?" + back.Encode()
}

// settings returns provider settings that use the same OAuth client for the browser flow and the
// device flow.
func (p *standIn) settings(client, secret string) *hizov1.PutProviderRequest {
	return &hizov1.PutProviderRequest{
		Provider: &hizov1.SSOProvider{Url: p.URL, ClientId: client, Ca: p.CA, DeviceCode: true}, ClientSecret: secret,
	}
}

// change replaces the provider's edit function.
func (p *standIn) change(edit func(what string, response object)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.edit = edit
}

// bothFlows binds an account through a browser login, and checks that the account can then also log
// in with a device code. It also checks that the provider's description of a denial reaches the
// user.
func (s *ssoSite) bothFlows(t *testing.T, p *standIn) {
	t.Helper()
	contains(t, "browser", s.browserLogin(t, p, s.link(t), true), "user/erin")
	contains(t, "device", s.deviceLogin(t, p, "", true), "user/erin")
	words := strings.Join(strings.Fields(p.denial[1]), " ")
	contains(t, "browser", s.browserLogin(t, p, "", false), "access was denied", `"access_denied: `+words+`"`)
	contains(t, "device", s.deviceLogin(t, p, "", false), "access was denied", `"`+p.denial[0]+": "+words+`"`)
}

func TestHostedProviders(t *testing.T) {
	t.Parallel()
	s := startSSOSite(t)
	t.Run("Google", s.google)
	t.Run("Entra ID", s.entraID)
	t.Run("Okta", s.okta)
	records, err := s.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{Action: "login"})
	if s.check(err); !strings.Contains(records.String(), "access was denied") ||
		strings.Contains(records.String(), "access_denied") {
		t.Errorf("the audit log must have the reason, but not the provider's text: %v", records)
	}
}

// Google, as described in 2026 by its guides "OAuth 2.0 for TV and Limited-Input Device
// Applications" and "OpenID Connect" (developers.google.com/identity):
//
//   - Only a client of the type for TVs gets a device code, and the web UI needs a web client. The
//     error's text is escaped for HTML (anxdpanic/plugin.video.youtube#325).
//   - The response has verification_url instead of verification_uri.
//   - Polls carry the client secret in the form (also cli/oauth#24).
//   - A pending login has status 428. slow_down and access_denied have status 403.
//   - An exceeded quota has status 403, and error_code instead of error.
//   - The iss claim can lack "https://".
func (s *ssoSite) google(t *testing.T) {
	p := startStandIn(t, s, deviations{
		checkClient: func(r *http.Request, step string) object {
			switch id, secret := r.PostFormValue("client_id"), r.PostFormValue("client_secret"); {
			case id == "" || secret == "" && step != "device":
				return oauthError("invalid_request", "a required parameter is missing")
			case (id == "tv") == (step == "authorization_code"):
				return oauthError("invalid_client", "only for the type &#39;TVs&#39;")
			case secret != id+"-secret" && step != "device":
				return oauthError("invalid_client", "Unauthorized")
			}
			return nil
		},
		statuses: map[string]int{
			"authorization_pending": 428, "slow_down": 403, "access_denied": 403, "invalid_client": 401, "": 403,
		},
		pending: []string{"authorization_pending", "slow_down"}, denial: [2]string{"access_denied", "Forbidden"},
		edit: func(what string, response object) {
			switch what {
			case "device":
				response["verification_url"] = response["verification_uri"]
				delete(response, "verification_uri")
			case "claims":
				response["iss"] = strings.TrimPrefix(response["iss"].(string), "https://")
				response["azp"] = response["aud"]
			}
		},
	})
	req := p.settings("web", "web-secret")
	contains(t, "one client", s.put(t, req), "error: device_code", "only for the type 'TVs'", "--device-client-id")
	req.Provider.DeviceClientId, req.DeviceClientSecret = "tv", "mistyped"
	contains(t, "a wrong secret", s.put(t, req), "error: device_code", `"invalid_client: Unauthorized"`)
	req.DeviceClientSecret = "tv-secret"
	contains(t, "two clients", s.put(t, req))
	if stored, _ := s.Leader().Store().SSOProvider(); bytes.Contains(stored.DeviceClientSecret, []byte("tv-secret")) {
		t.Error("the secret is stored in the clear")
	}
	s.bothFlows(t, p)

	edit := p.edit
	p.change(func(what string, response object) {
		if edit(what, response); what == "claims" {
			response["aud"], response["azp"] = "web", "web"
		}
	})
	contains(t, "a token for the other client", s.deviceLogin(t, p, "", true), "for another audience")

	p.mu.Lock()
	p.checkClient = func(*http.Request, string) object { return object{"error_code": "rate_limit_exceeded"} }
	p.mu.Unlock()
	contains(t, "quota", s.deviceLogin(t, p, "", true), "asked less often", "rate_limit_exceeded")
}

// Entra ID, as described in 2026 by Microsoft's pages "OAuth 2.0 device authorization grant" and
// "OpenID Connect on the Microsoft identity platform" (learn.microsoft.com/entra), and by its users:
//
//   - The device flow is for public clients, whose secret is rejected with AADSTS700025
//     (canonical/authd#1005). The same application needs its secret in the browser flow.
//   - The client ID must be in the form (AADSTS900144).
//   - A denial is authorization_declined. Descriptions have several lines
//     (MicrosoftDocs/azure-docs#46110).
//   - The v1.0 endpoint sends expires_in and interval as strings (Azure/go-autorest,
//     autorest/adal/devicetoken.go).
//   - Keys have no alg. The iat claim is five minutes in the past (openid/AppAuth-iOS#264).
//   - The endpoints for all tenants name an issuer with "{tenantid}" (coreos/go-oidc#344).
func (s *ssoSite) entraID(t *testing.T) {
	p := startStandIn(t, s, deviations{
		checkClient: func(r *http.Request, step string) object {
			switch _, secret := clientOf(r); {
			case step == "device" && !r.PostForm.Has("client_id"):
				return oauthError("invalid_request", "AADSTS900144")
			case step == "device_code" && secret != "":
				return oauthError("invalid_client", "AADSTS700025")
			case step == "authorization_code" && secret != "app-secret":
				return oauthError("invalid_client", "wrong secret\r\nTrace ID: 1")
			}
			return nil
		},
		statuses: map[string]int{"invalid_client": 401}, pending: []string{"authorization_pending"},
		denial: [2]string{"authorization_declined", "declined\r\nTrace ID: 1\r\nCorrelation ID: 2"},
		edit: func(what string, response object) {
			switch what {
			case "keys":
				delete(response["keys"].([]any)[0].(object), "alg")
			case "device":
				maps.Copy(response, object{"expires_in": "900", "interval": "5", "message": "To sign in, …"})
			case "claims":
				issued := response["iat"].(int64) - 5*60 - 45 // and the clocks differ by 45 seconds
				maps.Copy(response, object{"iat": issued, "nbf": issued, "tid": "1", "ver": "2.0"})
			}
		},
	})
	contains(t, "a wrong secret", s.put(t, p.settings("app", "mistyped")), "warning: the web UI cannot log in")
	contains(t, "browser", s.browserLogin(t, p, "", true), "client id or secret",
		`"invalid_client: wrong secret Trace ID: 1"`, "hizo auth sso put")
	contains(t, "put", s.put(t, p.settings("app", "app-secret")))
	s.bothFlows(t, p)

	for named, want := range map[string]string{"/{tenantid}/v2.0": "your tenant ID", "/1/v2.0": "exactly that URL"} {
		p.change(func(_ string, response object) { response["issuer"] = p.URL + named })
		contains(t, "another issuer", s.put(t, p.settings("app", "app-secret")), "error: url", p.URL+named, want)
	}
}

// Okta, as described in 2026 by its guide "Configure Device Authorization Grant Flow" and its page
// "Client authentication methods" (developer.okta.com), and by its users:
//
//   - Only a native application can use the device flow, so a web application needs a second client.
//   - A client is registered for one authentication method, by default client_secret_basic.
//   - A client ID in the form, beside the Authorization header, is rejected (ueberauth/oauth2#175).
//   - An unknown client gets errorCode and errorSummary instead of an OAuth error.
func (s *ssoSite) okta(t *testing.T) {
	p := startStandIn(t, s, deviations{
		checkClient: func(r *http.Request, step string) object {
			_, basic, header := r.BasicAuth()
			switch id, _ := clientOf(r); {
			case header && r.PostForm.Has("client_id"):
				return oauthError("invalid_request", "multiple client credentials")
			case id != "web" && !strings.HasPrefix(id, "native"):
				return object{"errorCode": "invalid_client", "errorSummary": "no such client", "errorCauses": []any{}}
			case id == "web" && step != "authorization_code":
				return oauthError("unauthorized_client", "not this grant type")
			case id != "native" && basic != "okta-secret":
				return oauthError("invalid_client", "client authentication failed")
			}
			return nil
		},
		statuses: map[string]int{"invalid_client": 401}, pending: []string{"authorization_pending"},
		denial: [2]string{"access_denied", "not assigned to the application"}, edit: func(string, object) {},
	})
	contains(t, "an unknown client", s.put(t, p.settings("other", "")), `"invalid_client: no such client"`)
	two := p.settings("web", "okta-secret")
	contains(t, "a web application", s.put(t, two), "error: device_code", "not this grant type")
	two.Provider.DeviceClientId = "native"
	for _, req := range []*hizov1.PutProviderRequest{
		two, p.settings("native", ""), p.settings("native-with-secret", "okta-secret"),
	} {
		contains(t, "put", s.put(t, req))
		s.bothFlows(t, p)
	}
}
