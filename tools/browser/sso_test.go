package browser

import (
	"bufio"
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
)

// provider is an OIDC provider, the example server of zitadel/oidc. It listens on 127.0.0.1, which
// the browser treats as a different site from the web UI's localhost.
type provider struct {
	*storage.Storage
	url string
	// remembers, if set, names a user whom the provider logs in without showing a login form, as if
	// the user had a session. The example server itself has no such feature.
	remembers atomic.Pointer[string]
	withholds atomic.Bool // whether to display the callback URL instead of redirecting to it
	redeemed  atomic.Int64
}

// everybody is a fake user store in which every user name has an account. The account's OIDC
// subject is the user name.
type everybody struct{}

func (everybody) GetUserByID(id string) *storage.User {
	return &storage.User{ID: id, Username: id, Password: "provider-password"}
}
func (e everybody) GetUserByUsername(name string) *storage.User { return e.GetUserByID(name) }
func (everybody) ExampleClientID() string                       { return "service" }

type withDeviceCode struct{ op.Client }

func (withDeviceCode) GrantTypes() []oidc.GrantType {
	return []oidc.GrantType{oidc.GrantTypeCode, oidc.GrantTypeDeviceCode}
}

func (idp *provider) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	client, err := idp.Storage.GetClientByClientID(ctx, id)
	return withDeviceCode{client}, err
}

func startProvider(t *testing.T, c *Cluster) *provider {
	const clientSecret = "s3cret+/%"
	server := httptest.NewUnstartedServer(nil)
	idp := &provider{url: "https://" + server.Listener.Addr().String() + "/"}
	idp.Storage = storage.NewStorageWithClients(everybody{}, map[string]*storage.Client{
		"hizo": storage.WebClient("hizo", clientSecret, c.URL+"/sso/callback"),
	})
	example := exampleop.SetupServer(idp.url, idp, slog.New(slog.DiscardHandler), false)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("grant_type") == "authorization_code" {
			idp.redeemed.Add(1)
		}
		switch who, id := idp.remembers.Load(), r.FormValue("authRequestID"); {
		case r.URL.Path == "/favicon.ico":
		case who != nil && id != "" && idp.CheckUsernamePassword(*who, "provider-password", id) == nil:
			http.Redirect(w, r, "/auth/callback?id="+id, http.StatusFound)
		case r.URL.Path == "/auth/callback" && idp.withholds.Load():
			response := httptest.NewRecorder()
			example.ServeHTTP(response, r)
			fmt.Fprint(w, response.Header().Get("Location"))
		default:
			example.ServeHTTP(w, r)
		}
	})
	server.StartTLS()
	t.Cleanup(server.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		0o600))
	out := c.HizoIn(t, clientSecret, "auth", "sso", "put", "--url", idp.url, "--client-id", "hizo",
		"--client-secret-file", "-", "--device-code", "--ca", ca, "--allow-local")
	t.Cleanup(func() { c.Hizo(t, "auth", "sso", "delete") })
	if !strings.Contains(out, c.URL+"/sso/callback") || out != c.Hizo(t, "auth", "sso", "show") {
		t.Fatalf("sso put says:\n%s", out)
	}
	return idp
}

func trustingProvider(p *Page) *Page {
	p.CDP("Security.setIgnoreCertificateErrors", object{"ignore": true}, nil)
	p.Allow("status of 400", "status of 403")
	return p
}

func logInAtProvider(p *Page, subject string) {
	p.Type("css=#username", subject)
	p.Type("css=#password", "provider-password")
	p.Click("Login")
}

// accountLink creates a user without a password, and returns the URL from `hizo user link
// --account` for that user.
func accountLink(t *testing.T, c *Cluster, user string) string {
	c.Hizo(t, "user", "create", user, "--no-password")
	var link struct{ Code string }
	must(t, json.Unmarshal([]byte(c.Hizo(t, "user", "link", user, "--account", "--format", "json")), &link))
	return c.URL + "/link#" + link.Code
}

// beginDeviceLogin starts `hizo login --sso --bind`. The returned function waits for the command to
// exit.
func beginDeviceLogin(t *testing.T, c *Cluster, user string) (address, code string, finish func()) {
	login := c.Command(t, "login", "--sso", "--bind")
	login.Env = append(login.Env, "HIZO_TOKEN_FILE="+filepath.Join(t.TempDir(), "token"))
	login.Stdin = strings.NewReader(accountLink(t, c, user))
	pipe, err := login.StderrPipe()
	must(t, err)
	must(t, login.Start())
	said := bufio.NewReader(pipe)
	line, _ := said.ReadString('\n')
	found := regexp.MustCompile(`open (\S+) .* code (\S+)`).FindStringSubmatch(line)
	if found == nil {
		t.Fatalf("hizo login says %q", line)
	}
	return found[1], found[2], func() {
		rest, _ := io.ReadAll(said)
		err := login.Wait()
		whoami := c.Command(t, "whoami")
		whoami.Env = login.Env
		if out, _ := whoami.CombinedOutput(); err != nil || !strings.Contains(string(out), "user/"+user) ||
			!strings.Contains(string(out), "device") {
			t.Fatalf("%v: %s%s", err, rest, out)
		}
	}
}

const companyLogin = "Log in with your company account"

func TestSingleSignOn(t *testing.T) {
	c := Shared(t)
	idp := startProvider(t, c)
	p := trustingProvider(c.Page(t))
	isIn := func(p *Page) {
		t.Helper()
		p.Until(`location.href == "` + c.URL + `/" && document.body.innerText.includes("sso-erin")`)
	}
	begin := func(p *Page) {
		p.Go("/login")
		p.Click(companyLogin)
	}

	t.Log("the command line logs in by a device code; the cluster's first poll comes while the rest goes on")
	address, code, finish := beginDeviceLogin(t, c, "sso-dave")
	p.Go(address)
	p.Type("css=#user_code", code)
	p.Click("Login")
	logInAtProvider(p, "dave")
	p.Click("Allow")

	t.Log("a link binds an account, and the session works after a password was typed at the other site")
	p.Go(accountLink(t, c, "sso-erin"))
	p.Click("Bind your company account")
	logInAtProvider(p, "erin")
	isIn(p)
	p.Click("Log out")
	p.Wait(companyLogin)

	t.Log("a person whom the provider remembers comes back by redirects alone")
	idp.remembers.Store(new("erin"))
	p.Click(companyLogin)
	isIn(p)
	p.CDP("Network.clearBrowserCookies", nil, nil)

	t.Log("two logins are open at once")
	idp.withholds.Store(true)
	var callbacks [2]*url.URL
	for i := range callbacks {
		p.Go("/sso/start?next=https://elsewhere.test/")
		callbacks[i], _ = url.Parse(strings.TrimSpace(p.Text()))
	}
	idp.withholds.Store(false)
	idp.redeemed.Store(0)

	t.Log("another site can't begin a login")
	p.Eval(`setTimeout(() => location = "`+c.URL+`/sso/onward")`, nil)
	p.Wait(companyLogin)

	t.Log("another browser can't finish one")
	victim := trustingProvider(c.Page(t))
	victim.Go(callbacks[0].String())
	victim.Wait("not begun in this browser")

	t.Log("the provider's error is shown as text")
	p.Go("/sso/callback?error=access_denied&error_description=%3Cb%3Ecanary&state=" + callbacks[1].Query().Get("state"))
	if p.Wait("access_denied: <b>canary"); strings.Contains(p.HTML(), "<b>canary") {
		t.Error("the page has HTML from its address")
	}

	t.Log("no target comes from the address, and a reload redeems nothing")
	if *full {
		finish()
		finish = func() {}
		c.KillLeader(t)
		c.Leader(t)
	}
	p.Go(callbacks[0].String() + "&next=/cluster&redirect_uri=https://elsewhere.test/")
	isIn(p)
	p.Go(callbacks[0].String())
	if p.Wait("not begun in this browser"); idp.redeemed.Load() != 1 {
		t.Errorf("%d codes were redeemed, want 1", idp.redeemed.Load())
	}

	t.Log("unbinding ends the session and rejects the next login")
	if list := c.Hizo(t, "auth", "sso", "list"); !regexp.MustCompile(`sso-erin\s+\S+\s+erin`).MatchString(list) {
		t.Errorf("sso list says:\n%s", list)
	}
	c.Hizo(t, "auth", "sso", "unbind", "sso-erin")
	p.Go("/")
	p.Wait(companyLogin)
	begin(p)
	p.Wait("bound to no enabled user")
	finish()
}

// This test checks the cookies as the browser receives them. Abandoned logins must not accumulate
// cookies that overflow the request headers.
func TestSingleSignOnCookies(t *testing.T) {
	c := Shared(t)
	startProvider(t, c)
	start := func(header http.Header) []*http.Cookie {
		r, err := http.NewRequest(http.MethodGet, c.URL+"/sso/start", nil)
		must(t, err)
		r.Header, r.Close = header, true
		response, err := http.DefaultTransport.RoundTrip(r)
		must(t, err)
		must(t, response.Body.Close())
		return response.Cookies()
	}
	set := start(http.Header{
		"Cookie": {"__Host-sso-a=1; __Host-sso-b=1; __Host-sso-c=1; __Host-sso-d=1; __Host-sso-e=1"},
	})
	if len(set) != 2 || set[0].Name != "__Host-sso-a" || set[0].MaxAge >= 0 ||
		set[1].MaxAge != 600 || set[1].SameSite != http.SameSiteLaxMode || !set[1].HttpOnly || !set[1].Secure {
		t.Errorf("cookies: %v", set)
	}
	if set := start(http.Header{
		"Sec-Fetch-Site": {"cross-site"}, "Sec-Fetch-Mode": {"navigate"}, "Sec-Fetch-Dest": {"document"},
	}); len(set) > 0 {
		t.Errorf("another site has begun a login: %v", set)
	}
}
