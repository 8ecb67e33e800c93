package servertest

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
)

// Keycloak is a Keycloak server with an in-memory database. API.Do calls its admin API, below
// /admin/realms. It needs about a minute of CPU time to start, so share one between subtests.
type Keycloak struct{ API }

// keycloakPassword is the password of the administrator and of all users.
const keycloakPassword = "keycloak-password"

// StartKeycloak starts the Keycloak installation in the directory named by the environment variable
// HIZO_TEST_KEYCLOAK. If the variable is not set, it skips the test.
func StartKeycloak(t testing.TB) *Keycloak {
	t.Helper()
	home := os.Getenv("HIZO_TEST_KEYCLOAK")
	if home == "" {
		t.Skip("needs Keycloak: run make e2e SUITE=sso")
	}
	tpl, err := newTemplate("keycloak", account{os.Getuid(), os.Getgid()}, func(*template) error { return nil })
	must(t, err)
	t.Cleanup(func() { must(t, tpl.supervisor.close()) })
	s := new(Keycloak)
	s.authorization = s.adminAuthorization
	s.launch(t, tpl, "keycloak", func(dir string) []string {
		return []string{
			"env", "JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1", in(home, "bin/kc.sh"), "start-dev", "--db=dev-mem",
			"--http-host=" + Host, fmt.Sprint("--http-port=", sidePort(t)), fmt.Sprint("--https-port=", s.Port),
			"--https-certificate-file=" + in(dir, "server.crt"),
			"--https-certificate-key-file=" + in(dir, "server.key"),
			"--bootstrap-admin-username=admin", "--bootstrap-admin-password=" + keycloakPassword,
		}
	}, func() error {
		if _, err := s.request("", "GET", "/realms/master", nil); err != nil {
			return err
		}
		_, err := s.request(s.authorization(), "GET", "/admin/realms/master", nil)
		return err
	})
	return s
}

func (s *Keycloak) adminAuthorization() string {
	master := &Realm{URL: URL(s.Port) + "/realms/master", server: s}
	return "Bearer " + master.AccessToken(url.Values{
		"grant_type": {"password"}, "client_id": {"admin-cli"}, "username": {"admin"}, "password": {keycloakPassword},
	})
}

// Realm is a Keycloak realm, which acts as one OpenID provider.
type Realm struct {
	URL    string // the issuer
	Admin  string // the realm's path in the admin API
	server *Keycloak
}

// Realm creates an empty realm.
func (s *Keycloak) Realm(t testing.TB) *Realm {
	t.Helper()
	name := rand.Text()
	s.Do(t, "POST", "/admin/realms", map[string]any{"realm": name, "enabled": true})
	return &Realm{URL: URL(s.Port) + "/realms/" + name, Admin: "/admin/realms/" + name, server: s}
}

// Client creates a client from a ClientRepresentation of the admin API.
func (r *Realm) Client(t testing.TB, client map[string]any) {
	t.Helper()
	r.server.Do(t, "POST", r.Admin+"/clients", client)
}

// User creates a user who is a member of the given existing groups, such as "/ml/vision".
func (r *Realm) User(t testing.TB, name string, groups ...string) {
	t.Helper()
	r.server.Do(t, "POST", r.Admin+"/users", map[string]any{
		"username": name, "enabled": true, "firstName": name, "lastName": name, "email": name + "@example.com",
		"credentials": []any{map[string]any{"type": "password", "value": keycloakPassword}},
		"groups":      groups,
	})
}

// AccessToken sends a grant to the token endpoint, and returns the access token, or "" on failure.
func (r *Realm) AccessToken(grant url.Values) string {
	response, err := r.server.browser().PostForm(r.URL+"/protocol/openid-connect/token", grant)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	var token struct {
		Access string `json:"access_token"`
	}
	_ = json.NewDecoder(response.Body).Decode(&token)
	return token.Access
}

// Visit simulates a user in a new browser. It opens an authorization URL or a device verification
// URL, and fills in Keycloak's forms for the device flow's user code, the password and the consent.
// It gives consent only if approve is true. For the authorization code flow, it returns the URL to
// which Keycloak finally redirects. For the device flow, it returns "".
func (r *Realm) Visit(t testing.TB, address, userCode, user string, approve bool) string {
	t.Helper()
	browser := r.server.browser()
	response, err := browser.Get(address)
	for range 5 {
		must(t, err)
		page, readErr := io.ReadAll(response.Body)
		must(t, errors.Join(readErr, response.Body.Close()))
		if to := response.Header.Get("Location"); to != "" {
			return to
		}
		action := formAction.FindSubmatch(page)
		if action == nil && strings.HasSuffix(response.Request.URL.Path, "/device/status") {
			return ""
		}
		if action == nil {
			t.Fatalf("Keycloak shows no form (%s): %s", response.Status, page)
		}
		form := url.Values{"device_user_code": {userCode}, "username": {user}, "password": {keycloakPassword}}
		if !approve && strings.Contains(string(page), `name="cancel"`) {
			form.Set("cancel", "No")
		}
		to, parseErr := response.Request.URL.Parse(html.UnescapeString(string(action[1])))
		must(t, parseErr)
		request, requestErr := http.NewRequest(http.MethodPost, to.String(), strings.NewReader(form.Encode()))
		must(t, requestErr)
		// Set the Accept header. Without it, Keycloak treats the submitted user code form as a
		// request from an OAuth client instead of a browser.
		request.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Accept": {"text/html"}}
		response, err = browser.Do(request)
	}
	t.Fatal("Keycloak keeps showing forms")
	return ""
}

var formAction = regexp.MustCompile(`<form[^>]* action="([^"]*)"`)

// browser returns a client that keeps cookies, and follows redirects only within Keycloak.
func (s *Keycloak) browser() *http.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(s.CA))
	jar, _ := cookiejar.New(nil) // fails only for invalid options
	return &http.Client{
		Timeout: Timeout, Jar: jar,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
		CheckRedirect: func(next *http.Request, via []*http.Request) error {
			if next.URL.Host != via[0].URL.Host {
				return http.ErrUseLastResponse
			}
			return nil
		},
	}
}
