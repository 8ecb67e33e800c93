package web

import (
	"fmt"
	"html"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/target/servertest"
)

// identityProvider is the part of an OpenID provider that a user sees. See servertest.Realm.Visit.
type identityProvider interface {
	Visit(t testing.TB, address, userCode, user string, approve bool) (callback string)
}

// ssoSite is a fixture that logs in the user erin, either through the web UI or with the RPCs that
// `hizo login --sso` makes.
type ssoSite struct {
	*site
	clock *clustertest.Clock
}

func startSSOSite(t *testing.T) *ssoSite {
	s := &ssoSite{clock: new(clustertest.Clock)}
	s.site = startSite(t, s.clock)
	s.User("erin")
	return s
}

// put sets the provider. It returns "", "warning: TEXT", or "error: TEXT".
func (s *ssoSite) put(t *testing.T, req *hizov1.PutProviderRequest) string {
	req.Provider.AllowLocal = true
	p, err := s.Engineer.SSO().PutProvider(t.Context(), req)
	switch {
	case err != nil:
		return "error: " + frame.ErrorMessage(err)
	case p.GetWarning() != "":
		return "warning: " + p.GetWarning()
	}
	return ""
}

// link returns the code of a one-time link that binds an account to erin.
func (s *ssoSite) link(t *testing.T) string {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	_, err := hizov1.NewPasskeyServiceClient(s.Engineer).CreateLink(t.Context(),
		&hizov1.CreateLinkRequest{User: "erin", CodeHash: hash[:], Account: true})
	if err != nil {
		t.Fatal(err)
	}
	return code.Reveal()
}

func (s *ssoSite) get(t *testing.T, address string, cookies ...*http.Cookie) (*http.Response, string) {
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, address, nil)
	for _, c := range cookies {
		req.AddCookie(c)
	}
	got, err := s.browser.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer got.Body.Close()
	page, _ := io.ReadAll(got.Body)
	return got, string(page)
}

// browserLogin returns "user/erin" if the browser gets a session, and the error page otherwise.
func (s *ssoSite) browserLogin(t *testing.T, idp identityProvider, link string, approve bool) string {
	start, page := s.get(t, s.origin+"/sso/start", &http.Cookie{Name: "__Host-link", Value: link})
	if start.StatusCode != http.StatusSeeOther {
		return html.UnescapeString(page)
	}
	done, page := s.get(t, idp.Visit(t, start.Header.Get("Location"), "", "erin", approve), start.Cookies()...)
	session := slices.IndexFunc(done.Cookies(), func(c *http.Cookie) bool { return c.Name == s.session.Name })
	if session < 0 {
		return html.UnescapeString(page)
	}
	if _, page = s.get(t, s.origin+"/", done.Cookies()[session]); !strings.Contains(page, "erin") {
		return page
	}
	return "user/erin"
}

// deviceLogin returns the principal that is logged in, or the error. The user decides only after
// the cluster has polled the provider.
func (s *ssoSite) deviceLogin(t *testing.T, idp identityProvider, link string, approve bool) string {
	sso := s.Client().SSO()
	d, err := sso.BeginDevice(t.Context(), &hizov1.BeginSSORequest{LinkCode: link})
	for polls := 0; err == nil; polls++ {
		if polls == 3 {
			idp.Visit(t, d.GetUrl(), d.GetUserCode(), "erin", approve)
		}
		var got *hizov1.LoginDeviceResponse
		got, err = sso.LoginDevice(t.Context(), &hizov1.LoginDeviceRequest{Ticket: d.GetTicket()})
		if got.GetLogin() != nil {
			return got.GetLogin().GetPrincipal()
		}
		s.skip(idp, time.Duration(got.GetWaitMs())*time.Millisecond)
	}
	return frame.ErrorMessage(err)
}

// skip lets a poll interval pass. For a fake provider, which shares the cluster's clock, it
// advances that clock. For a real provider, it sleeps.
func (s *ssoSite) skip(idp identityProvider, interval time.Duration) {
	if _, ok := idp.(*standIn); ok {
		s.clock.Advance(interval)
	} else {
		<-time.After(interval)
	}
}

func contains(t *testing.T, what, got string, want ...string) {
	t.Helper()
	if len(want) == 0 && got != "" {
		t.Errorf("%s: %s", what, got)
	}
	for _, w := range want {
		if !strings.Contains(got, w) {
			t.Errorf("%s: got %q, want %q", what, got, w)
		}
	}
}

// Keycloak 26.7.3 applies a client's PKCE setting to the device flow too, and rejects a request
// without a challenge as invalid_request (keycloak/keycloak#9710, int128/kubelogin#1470).
func TestKeycloak(t *testing.T) {
	keycloak := servertest.StartKeycloak(t)
	realm, s := keycloak.Realm(t), startSSOSite(t)
	keycloak.Do(t, "PUT", realm.Admin, object{"oauth2DevicePollingInterval": 1})
	realm.User(t, "erin")
	const clientSecret = "s3cret +/%:"
	// client registers a client for both flows, and returns the settings for it.
	client := func(t *testing.T, pkce string, device bool, changes object) *hizov1.PutProviderRequest {
		c := object{
			"clientId": strings.ReplaceAll(t.Name(), "/", "-"), "secret": clientSecret, "consentRequired": true,
			"redirectUris": []string{s.origin + "/sso/callback"},
			"attributes": object{
				"pkce.code.challenge.method": pkce, "oauth2.device.authorization.grant.enabled": device,
			},
		}
		maps.Copy(c, changes)
		realm.Client(t, c)
		return &hizov1.PutProviderRequest{ClientSecret: c["secret"].(string), Provider: &hizov1.SSOProvider{
			Url: realm.URL, ClientId: c["clientId"].(string), Ca: []byte(keycloak.CA), DeviceCode: true,
		}}
	}
	public := object{"publicClient": true, "secret": ""}
	for name, tt := range map[string]struct {
		pkce    string
		changes object
	}{
		"PKCE and secret": {"S256", nil}, "PKCE alone": {"S256", public}, "secret alone": {}, "neither": {"", public},
	} {
		t.Run(name, func(t *testing.T) {
			contains(t, "put", s.put(t, client(t, tt.pkce, true, tt.changes)))
			contains(t, "browser", s.browserLogin(t, realm, "", false), "access was denied", `"access_denied`)
			contains(t, "device", s.deviceLogin(t, realm, "", false), "access was denied", "The end user denied")
			contains(t, "browser", s.browserLogin(t, realm, s.link(t), true), "user/erin")
			contains(t, "device", s.deviceLogin(t, realm, "", true), "user/erin")
		})
	}
	t.Run("put finds PKCE with the method plain", func(t *testing.T) {
		req := client(t, "plain", true, nil)
		contains(t, "device", s.put(t, req), "error: device_code", "code challenge method is not matching")
		req.Provider.DeviceCode = false
		contains(t, "browser", s.put(t, req), "error: client_id", "code challenge method is not matching")
	})
	t.Run("put finds a disabled device grant", func(t *testing.T) {
		contains(t, "put", s.put(t, client(t, "S256", false, nil)), "error: device_code", "unauthorized_client")
	})
	t.Run("put finds a wrong secret", func(t *testing.T) {
		req := client(t, "S256", true, nil)
		req.ClientSecret = "mistyped"
		contains(t, "device", s.put(t, req), "error: device_code", "Invalid client credentials")
		req.Provider.DeviceCode = false
		contains(t, "browser", s.put(t, req), "error: client_id", "Invalid client credentials")
	})
	t.Run("put finds a wrong redirect URI", func(t *testing.T) {
		req := client(t, "S256", true, object{"redirectUris": []string{"https://elsewhere.test/"}})
		contains(t, "put", s.put(t, req), "warning: the web UI cannot log in", s.origin+"/sso/callback")
		contains(t, "device", s.deviceLogin(t, realm, s.link(t), true), "user/erin")
	})
	t.Run("put finds a disabled code grant", func(t *testing.T) {
		req := client(t, "S256", true, object{"standardFlowEnabled": false})
		contains(t, "put", s.put(t, req), "warning: the web UI cannot log in", "unauthorized_client")
	})

	t.Run("groups", func(t *testing.T) { testKeycloakGroups(t, keycloak) })

	// Keycloak 26.7.3 adds the audience "account" to a service account's tokens. Hizo's
	// documentation on workload identity explains how to turn that off.
	t.Run("a workload's second audience", func(t *testing.T) {
		fetcher := issuer.NewFetcher(time.Now, slog.New(slog.DiscardHandler))
		defer fetcher.Close()
		verifier, err := issuer.New(issuer.Config{
			Kind: issuer.OIDC, URL: realm.URL, Audiences: []string{"hizo"}, Algorithms: issuer.DefaultAlgorithms(),
			CA: []byte(keycloak.CA), Local: true, MaxAge: issuer.DefaultMaxAge,
		}, fetcher)
		s.check(err)
		for fullScope, want := range map[bool]issuer.Why{true: issuer.OtherAudience, false: ""} {
			id := fmt.Sprint("job-", fullScope)
			realm.Client(t, object{
				"clientId": id, "secret": clientSecret, "serviceAccountsEnabled": true, "fullScopeAllowed": fullScope,
				"protocolMappers": []object{{
					"name": "hizo", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper",
					"config": object{"included.custom.audience": "hizo", "access.token.claim": "true"},
				}},
			})
			token, err := issuer.Parse(realm.AccessToken(url.Values{
				"grant_type": {"client_credentials"}, "client_id": {id}, "client_secret": {clientSecret},
			}))
			s.check(err)
			_, err = verifier.Verify(t.Context(), token, time.Now())
			if got, _ := issuer.Reason(err); got != want {
				t.Errorf("with full scope %t: got %v, want %q", fullScope, err, want)
			}
		}
	})
}
