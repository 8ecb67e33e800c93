package api_test

import (
	"bytes"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// ssoFixture logs users in with the OAuth device flow. The tests in tools/browser use a real
// provider and a browser.
type ssoFixture struct {
	*apitest.Cluster
	t     *testing.T
	idp   *issuertest.Provider
	full  atomic.Bool  // see fullDisks
	ahead atomic.Int64 // offset of the servers' clock, advanced to skip poll intervals
}

func newSSOFixture(t *testing.T) *ssoFixture {
	w := &ssoFixture{t: t, idp: issuertest.NewProvider(t)}
	w.idp.Now = func() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())) }
	w.Cluster = apitest.Start(t, apitest.Options{
		StableLeader: true,
		Configure:    func(c *api.Config) { c.Clock = w.idp.Now },
		Wrap:         func(_ string, n api.Node) api.Node { return fullDisks{n, &w.full} },
	})
	must(w.Engineer.SSO().PutProvider(t.Context(), w.settings()))
	return w
}

// settings returns a request that configures the fake provider. It also prepares the provider's
// response to the check that PutProvider performs.
func (w *ssoFixture) settings() *hizov1.PutProviderRequest {
	w.idp.ReplyDeviceCode(300)
	return &hizov1.PutProviderRequest{ClientSecret: "client-s3cret", Provider: &hizov1.SSOProvider{
		Url: w.idp.URL, ClientId: issuertest.ClientID, Ca: w.idp.CA, AllowLocal: true, DeviceCodeForEngineers: true,
	}}
}

func (w *ssoFixture) link(by *apitest.Session, user string, account bool) string {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	must(hizov1.NewPasskeyServiceClient(by).CreateLink(w.t.Context(), &hizov1.CreateLinkRequest{
		User: user, CodeHash: hash[:], Account: account, Passkey: true,
	}))
	return code.Reveal()
}

func (w *ssoFixture) begin(link string) (*hizov1.BeginDeviceResponse, error) {
	w.idp.ReplyDeviceCode(300)
	return w.Client().SSO().BeginDevice(w.t.Context(), &hizov1.BeginSSORequest{LinkCode: link})
}

func (w *ssoFixture) approve(d *hizov1.BeginDeviceResponse, subject string) (*hizov1.LoginResponse, error) {
	w.ahead.Add(int64(5 * time.Second))
	w.idp.ReplyToken(map[string]any{
		"sub": subject, "preferred_username": "alice", "groups": []string{"SecurityEngineer"},
	})
	response, err := w.Client().SSO().LoginDevice(w.t.Context(), &hizov1.LoginDeviceRequest{Ticket: d.GetTicket()})
	return response.GetLogin(), err
}

func (w *ssoFixture) login(subject, link string) (*hizov1.LoginResponse, error) {
	d, err := w.begin(link)
	if err != nil {
		return nil, err
	}
	return w.approve(d, subject)
}

func (w *ssoFixture) rejected(text string, err error) {
	w.t.Helper()
	if err == nil || !strings.Contains(apitest.Reason(err)+err.Error(), text) {
		w.t.Fatalf("got %v, want %q", err, text)
	}
}

// ends checks that a login's token is valid before a change, and invalid after it.
func (w *ssoFixture) ends(login *hizov1.LoginResponse, change func()) {
	w.t.Helper()
	must(w.As(login).Auth().WhoAmI(w.t.Context(), &hizov1.WhoAmIRequest{}))
	change()
	w.rejected(hizov1.ReasonUnauthenticated, errorOf(w.As(login).Auth().WhoAmI(w.t.Context(), &hizov1.WhoAmIRequest{})))
}

func TestSSOLogsInBoundUsersOnly(t *testing.T) {
	t.Parallel()
	w, ctx := newSSOFixture(t), t.Context()
	alice, carol := w.Engineer, w.User("carol", "SecurityEngineer")
	w.User("bob")
	w.rejected("bound to no enabled user", errorOf(w.login("alice", "")))
	w.rejected("the link is", errorOf(w.login("b", w.link(alice, "bob", false))))

	link := w.link(alice, "bob", true)
	second := must(w.begin(link))
	login := must(w.login("b", link))
	if login.GetPrincipal() != "user/bob" || len(login.GetRoles()) > 0 ||
		login.GetMaxExpiresUnix() > w.idp.Now().Add(8*time.Hour).Unix() {
		t.Fatalf("logged in as %s with %v until %d", login.GetPrincipal(), login.GetRoles(), login.GetMaxExpiresUnix())
	}
	w.rejected("the link is", errorOf(w.approve(second, "thief")))
	w.rejected("bound to another user", errorOf(w.login("b", w.link(alice, "carol", true))))
	records := must(w.User("audrey", "Auditor").Audit().Search(ctx, &hizov1.SearchRequest{Action: "login"})).String()
	for _, want := range []string{
		"device: the account is bound to no enabled user", "bound_by_link", "claim.sub", w.idp.URL,
	} {
		if !strings.Contains(records, want) {
			t.Errorf("no record says %q", want)
		}
	}

	w.ends(login, func() { login = must(w.login("b2", w.link(carol, "bob", true))) })
	w.rejected("bound to no enabled user", errorOf(w.login("b", "")))
	w.ends(login, func() { must(alice.SSO().PutProvider(ctx, w.settings())) })
	w.ends(must(w.login("b2", "")), func() { must(alice.SSO().DeleteProvider(ctx, &hizov1.DeleteProviderRequest{})) })
	w.rejected("single sign-on is off", errorOf(w.login("b2", "")))

	first := w.idp // the same subject at another issuer is a different account
	w.idp = issuertest.NewProvider(t)
	must(alice.SSO().PutProvider(ctx, w.settings()))
	w.rejected("bound to no enabled user", errorOf(w.login("b2", "")))
	w.idp = first
	must(alice.SSO().PutProvider(ctx, w.settings()))

	// The account binding is listed as a grant by carol, because she knew the one-time link that
	// created the binding.
	w.ends(must(w.login("b2", "")), func() {
		made := must(alice.Identities().ListGrants(ctx, &hizov1.ListGrantsRequest{Principal: "carol"})).GetGrants()
		must(alice.Identities().RevokeGrant(ctx, &hizov1.RevokeGrantRequest{User: "carol", Grant: made[0].GetName()}))
	})
	w.ends(must(w.login("b2", w.link(alice, "bob", true))), func() {
		must(alice.SSO().Unbind(ctx, &hizov1.UnbindRequest{User: "bob"}))
	})
	w.rejected("bound to no enabled user", errorOf(w.login("b2", "")))
	w.ends(must(w.login("b2", w.link(alice, "carol", true))), func() {
		must(alice.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "carol"}))
	})
	w.rejected("bound to no enabled user", errorOf(w.login("b2", "")))
}

func TestSSOSettings(t *testing.T) {
	t.Parallel()
	w, ctx := newSSOFixture(t), t.Context()
	other, fetched := w.User("olga", "Operator", "Auditor", "PipelineOwner").SSO(), w.idp.Fetched.Load()
	w.rejected(hizov1.ReasonPermissionDenied, errorOf(other.PutProvider(ctx, w.settings())))
	w.rejected(hizov1.ReasonPermissionDenied, errorOf(other.DeleteProvider(ctx, &hizov1.DeleteProviderRequest{})))
	must(other.ListAccounts(ctx, &hizov1.ListAccountsRequest{})) // as an Auditor
	w.rejected(hizov1.ReasonPermissionDenied,
		errorOf(w.User("otto", "Operator", "PipelineOwner").SSO().ListAccounts(ctx, &hizov1.ListAccountsRequest{})))
	w.rejected(hizov1.ReasonPermissionDenied, errorOf(other.Unbind(ctx, &hizov1.UnbindRequest{User: "alice"})))
	w.rejected("this port", errorOf(other.BeginBrowser(ctx, &hizov1.BeginSSORequest{})))
	if stored, _ := w.Leader().Store().SSOProvider(); bytes.Contains(stored.ClientSecret, []byte("s3cret")) ||
		w.idp.Fetched.Load() != fetched {
		t.Error("the client secret is readable, or a rejected caller has caused a fetch")
	}
	for text, spoil := range map[string]func(*hizov1.SSOProvider){
		"final slash":      func(p *hizov1.SSOProvider) { p.Url += "/" },
		"device_client_id": func(p *hizov1.SSOProvider) { p.DeviceClientId = "a b" },
		"https://":         func(p *hizov1.SSOProvider) { p.Url = "http://login.example.com" },
		"--allow-local":    func(p *hizov1.SSOProvider) { p.AllowLocal = false },
		"--ca":             func(p *hizov1.SSOProvider) { p.Ca = nil },
	} {
		req := w.settings()
		spoil(req.GetProvider())
		w.rejected(text, errorOf(w.Engineer.SSO().PutProvider(ctx, req)))
	}
	req := w.settings()
	req.ClientSecret = ""
	must(w.Engineer.SSO().PutProvider(ctx, req))
	w.idp.Posts()
	must(w.begin(""))
	if _, _, sent := w.idp.Posts()[0].BasicAuth(); sent {
		t.Error("the old client secret was taken over")
	}
	req.Provider.DeviceCodeForEngineers = false
	must(w.Engineer.SSO().PutProvider(ctx, req))
	w.rejected("--device-code", errorOf(w.begin("")))

	// Test the example policy from docs/operate/sso.md.
	must(w.Engineer.SSO().PutProvider(ctx, w.settings()))
	w.Vault("ml")
	w.Put("ml", "db", "password", "x")
	carol, reveal := w.User("carol", "SecurityEngineer"), &hizov1.RevealRequest{Vault: "ml", Path: "db", Reason: "test"}
	byCode := w.As(must(w.login("c", w.link(w.Engineer, "carol", true))))
	must(byCode.Secrets().Reveal(ctx, reveal))
	must(carol.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "device",
		Text: `forbid (principal, action == Hizo::Action::"reveal", resource) when { context.method == "device" };`,
	}))
	must(carol.Secrets().Reveal(ctx, reveal))
	w.rejected(hizov1.ReasonPermissionDenied, errorOf(byCode.Secrets().Reveal(ctx, reveal)))

	req.Provider.DeviceCode = true
	w.idp.ReplyDeviceCode(300)
	must(w.Engineer.SSO().PutProvider(ctx, req))
	w.rejected("off for SecurityEngineers", errorOf(w.login("c", "")))
	w.ends(must(w.login("o", w.link(w.Engineer, "olga", true))), func() {
		must(w.Engineer.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "olga"}))
	})
}

// In this test, the provider returns a token on every poll, as some real providers do.
func TestSSOTicketOutlivesTheLeaderAndGivesOneToken(t *testing.T) {
	t.Parallel()
	w := newSSOFixture(t)
	w.User("bob")
	must(w.login("b", w.link(w.Engineer, "bob", true)))
	used, open := must(w.begin("")), must(w.begin(""))
	w.full.Store(true)
	// Call the leader directly, because the client would retry until its deadline.
	w.idp.ReplyToken(map[string]any{"sub": "b"})
	w.ahead.Add(int64(5 * time.Second))
	_, err := hizov1.NewSSOServiceClient(dial(t, w.Cluster, w.Leader().ID)).LoginDevice(
		client.WithRequestID(t.Context(), client.NewRequestID()), &hizov1.LoginDeviceRequest{Ticket: used.GetTicket()})
	if reasonOf(err) != hizov1.ReasonDiskFull {
		t.Errorf("a login while the disks are full: %v", err)
	}
	w.full.Store(false)
	must(w.approve(used, "the provider is not asked again"))
	w.rejected("ended already", errorOf(w.approve(used, "b")))
	w.Kill(w.Leader())
	w.idp.Posts()
	if who, asked := must(w.approve(open, "b")).GetPrincipal(), len(w.idp.Posts()); who != "user/bob" || asked != 1 {
		t.Errorf("logged in as %q after %d polls", who, asked)
	}
	w.rejected(hizov1.ReasonUsed, errorOf(w.approve(used, "b")))
}
