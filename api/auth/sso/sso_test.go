package sso

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/limit"
)

type claims = map[string]any

// fixture is the test environment. Its only clock is Cluster.Now, which the test advances manually.
type fixture struct {
	*testing.T
	*Cluster
	*Logins
	idp   *issuertest.Provider
	known *limit.KnownNetworks
}

func newFixture(t *testing.T) *fixture {
	w := &fixture{T: t, idp: issuertest.NewProvider(t), known: limit.NewKnownNetworks(nil)}
	w.Cluster = &Cluster{Now: time.Now().UnixMilli(), From: netip.MustParseAddr("192.0.2.1"),
		Key: func(id string) ([]byte, error) {
			key := sha256.Sum256([]byte(id))
			return key[:], nil
		}}
	w.idp.Now = func() time.Time { return time.UnixMilli(w.Now) }
	fetcher := issuer.NewFetcher(w.idp.Now, slog.New(slog.DiscardHandler))
	t.Cleanup(fetcher.Close)
	var err error
	w.Provider, err = issuer.NewProvider(issuer.ProviderConfig{
		URL: w.idp.URL, ClientID: issuertest.ClientID, ClientSecret: secret.New([]byte("a+b")),
		CA: w.idp.CA, Local: true,
	}, fetcher)
	w.want(err, "")
	w.Logins = New(w.known, w.idp.Now)
	return w
}

func (w *fixture) want(err error, why issuer.Why) {
	w.Helper()
	if got, _ := issuer.Reason(err); got != why || why == "" && err != nil {
		w.Fatalf("got %v, want %q", err, why)
	}
}

func (w *fixture) asked(want int) {
	w.Helper()
	if got := len(w.idp.Posts()); got != want {
		w.Fatalf("the provider was asked %d times, want %d", got, want)
	}
}

// begin starts a browser login. It returns the query parameters for the provider, and the login's
// ticket. The provider will respond with a valid ID token, modified by the `changes` argument.
func (w *fixture) begin(changes claims) (url.Values, string) {
	address, _, sealed, err := w.BeginBrowser(w.Context(), "https://hizo.test/sso/callback", nil)
	w.want(err, "")
	u, _ := url.Parse(address)
	all := claims{"sub": "u1", "nonce": u.Query().Get("nonce")}
	maps.Copy(all, changes)
	w.idp.ReplyToken(all)
	return u.Query(), sealed
}

func (w *fixture) finish(q url.Values, sealed string) error {
	_, err := w.FinishBrowser(w.Context(), w.Cluster, sealed, Callback{State: q.Get("state"), Code: "code"})
	return err
}

func (w *fixture) device(seconds int) string {
	w.idp.ReplyDeviceCode(seconds)
	d, err := w.BeginDevice(w.Context(), w.Cluster, nil)
	w.want(err, "")
	if _, password, _ := w.idp.Posts()[0].BasicAuth(); password != "a%2Bb" {
		w.Fatalf("the request for a device code has the client secret %q", password)
	}
	return d.Ticket
}

func TestOnlyOpenIDIsAskedForWithPKCE(t *testing.T) {
	w := newFixture(t)
	q, sealed := w.begin(nil)
	w.want(w.finish(q, sealed), "")
	verifier := w.idp.Posts()[0].PostForm.Get("code_verifier")
	sum := sha256.Sum256([]byte(verifier))
	if q.Get("scope") != "openid" || q.Has("prompt") || len(verifier) < 43 || strings.Contains(q.Encode(), verifier) ||
		q.Get("code_challenge_method") != "S256" ||
		q.Get("code_challenge") != base64.RawURLEncoding.EncodeToString(sum[:]) {
		t.Errorf("query %v, verifier %q", q, verifier)
	}
}

func TestEndpointsNeedHTTPS(t *testing.T) {
	for _, schemes := range [][2]string{{"http", "https"}, {"https", "http"}} {
		w := newFixture(t)
		w.idp.SetHandler(func(out http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/keys" {
				w.idp.Serve(out, r)
				return
			}
			fmt.Fprintf(out,
				`{"issuer": "%[1]s", "jwks_uri": "%[1]s/keys", "authorization_endpoint": "%[2]s://a.test", "token_endpoint": "%[3]s://a.test"}`,
				w.idp.URL, schemes[0], schemes[1])
		})
		_, _, _, err := w.BeginBrowser(t.Context(), "https://hizo.test/sso/callback", nil)
		w.want(err, issuer.Unavailable)
	}
}

func TestIDTokens(t *testing.T) {
	w := newFixture(t)
	for _, tt := range []struct {
		claims claims
		want   issuer.Why
	}{
		{claims{"aud": []string{"hizo"}}, ""},
		{claims{"aud": []string{"wiki", "hizo"}, "azp": "hizo"}, ""},
		{claims{
			"groups": slices.Repeat([]string{strings.Repeat("g", 60)}, 300), "identities": []claims{{"sub": 1}},
		}, ""},
		{claims{"iat": w.Now/1000 - 590}, ""},
		{claims{"aud": []string{"wiki", "hizo"}}, issuer.OtherAudience},
		{claims{"azp": "wiki"}, issuer.OtherAudience},
		{claims{"aud": "wiki", "azp": "hizo"}, issuer.OtherAudience},
		{claims{"iss": w.idp.URL + "/"}, issuer.OtherIssuer},
		{claims{"nonce": "other"}, issuer.OtherNonce},
		{claims{"nonce": nil}, issuer.OtherNonce},
		{claims{"iat": w.Now/1000 - 640}, issuer.TooOld},
		{claims{"iat": nil}, issuer.Malformed},
		{claims{"exp": w.Now/1000 - 40}, issuer.Expired},
		{claims{"sub": nil, "SUB": "u1", "email": "u1@example.com"}, issuer.NoSubject},
		{claims{"sub": strings.Repeat("s", 256)}, issuer.Malformed},
		{claims{"picture": strings.Repeat("p", 64<<10)}, issuer.Oversize},
	} {
		if got, _ := issuer.Reason(w.finish(w.begin(tt.claims))); got != tt.want {
			t.Errorf("%.60v: got %q, want %q", tt.claims, got, tt.want)
		}
	}
	q, sealed := w.begin(nil)
	w.idp.Reply(200, fmt.Sprintf(`{"id_token": %q}`, w.idp.SignBytes([]byte(`{"sub": "a", "sub": "b"}`))))
	w.want(w.finish(q, sealed), issuer.Malformed)
}

func TestNewKeyUnderAnOldID(t *testing.T) {
	w := newFixture(t)
	w.idp.Rotate("k", true)
	w.want(w.finish(w.begin(nil)), "")
	w.idp.Rotate("k", true)
	// This login fails because the new key is not cached: the keys were just fetched, so the rate
	// limit prevents another fetch.
	w.want(w.finish(w.begin(nil)), issuer.Signature)
	w.Now += 10_000
	w.want(w.finish(w.begin(nil)), "")
	if n := w.idp.Fetched.Load(); n != 2 {
		t.Errorf("%d fetches", n)
	}
}

func TestCodeIsRedeemedOnce(t *testing.T) {
	w := newFixture(t)
	for _, status := range []int{0, 307, 401, 503} {
		q, sealed := w.begin(nil)
		if status != 0 {
			w.idp.Reply(status, `{"error": "canary", "error_description": "canary"}`)
		}
		var reloads sync.WaitGroup
		for range 8 {
			reloads.Go(func() {
				if err := w.finish(q, sealed); strings.Contains(fmt.Sprint(err), "canary") {
					t.Errorf("the provider is quoted: %v", err)
				}
			})
		}
		reloads.Wait()
		w.want(w.finish(q, sealed), Used)
		w.asked(1)
	}
}

func TestOnlyItsTicketFinishesALogin(t *testing.T) {
	w := newFixture(t)
	device := w.device(300)
	_, other := w.begin(nil)
	q, sealed := w.begin(nil)
	for _, wrong := range []string{"", other, "A" + sealed, sealed[:len(sealed)-4]} {
		w.want(w.finish(q, wrong), NotBegun)
	}
	w.want(w.finish(nil, device), NotBegun)
	w.Version++
	w.want(w.finish(q, sealed), Changed)
	w.Version--
	w.Now += Lifetime.Milliseconds()
	w.want(w.finish(q, sealed), TooLate)
	w.asked(0)
}

// Although the client polls twice a second, the provider is polled only at the interval that it
// requested.
func TestDeviceCodePace(t *testing.T) {
	w := newFixture(t)
	sealed, start := w.device(40), w.Now
	var asked []int64
	for person := (*Person)(nil); person == nil; w.Now += 500 {
		switch len(asked) {
		case 1:
			w.idp.Reply(502, "")
		case 2:
			w.idp.Reply(400, `{"error": "slow_down"}`)
		case 5:
			w.idp.ReplyToken(claims{"sub": "u1"})
		default:
			w.idp.Reply(400, `{"error": "authorization_pending"}`)
		}
		var err error
		person, _, err = w.PollDevice(t.Context(), w.Cluster, sealed)
		w.want(err, "")
		for range w.idp.Posts() {
			asked = append(asked, (w.Now-start)/1000)
		}
	}
	if want := []int64{5, 10, 15, 25, 35, 39}; !slices.Equal(asked, want) {
		t.Errorf("asked at seconds %v, want %v", asked, want)
	}
}

func TestDeviceCodeEnds(t *testing.T) {
	w := newFixture(t)
	for response, why := range map[string]issuer.Why{
		"expired_token": issuer.Expired, "access_denied": issuer.Denied, "invalid_grant": issuer.Failed,
		"invalid_client": issuer.WrongClient, "invalid_request": issuer.WrongRequest,
	} {
		sealed := w.device(1 << 30)
		w.idp.Reply(400, fmt.Sprintf(`{"error": %q}`, response))
		for _, want := range []issuer.Why{why, Used, TooLate} {
			w.Now += Lifetime.Milliseconds() / 3
			_, _, err := w.PollDevice(t.Context(), w.Cluster, sealed)
			w.want(err, want)
		}
		if why == issuer.WrongClient || why == issuer.WrongRequest {
			w.asked(3) // once with each client authentication method
		} else {
			w.asked(1)
		}
	}
}

func TestProviderCannotWriteToTheTerminal(t *testing.T) {
	w := newFixture(t)
	for _, fields := range []string{
		`"user_code": "\u001b[2J", "verification_uri": "https://a"`,
		`"user_code": "A", "verification_uri": "javascript:1"`,
	} {
		w.idp.Reply(200, `{"device_code": "d", "expires_in": 60, `+fields+`}`)
		_, err := w.BeginDevice(t.Context(), w.Cluster, nil)
		w.want(err, issuer.Malformed)
	}
}

// Error messages from the identity provider must be sanitized, because they are untrusted and are
// shown to unauthenticated callers.
func TestProviderTextIsSanitized(t *testing.T) {
	w := newFixture(t)
	check := func(err error, want string) {
		t.Helper()
		if r, ok := errors.AsType[*issuer.Rejection](err); !ok || r.ProviderText != want {
			t.Errorf("got %#v, want %q", err, want)
		}
	}
	poll := func(status int, body string) error {
		sealed := w.device(300)
		w.idp.Reply(status, body)
		w.Now += 5000
		_, _, err := w.PollDevice(t.Context(), w.Cluster, sealed)
		w.asked(1)
		return err
	}
	describe := func(text string) string {
		body, _ := json.Marshal(claims{"error": "e", "error_description": text})
		return string(body)
	}
	for text, want := range map[string]string{
		"a\x1b[2J\r\n\u009b\u202e\u2028b": "e: a [2J b",
		`Zugriff "für" &#27;&lt;dich>`:    "e: Zugriff 'für' <dich>",
		strings.Repeat("ä", 5000):         "e: " + strings.Repeat("ä", 254) + "…",
	} {
		check(poll(400, describe(text)), want)
		q, sealed := w.begin(nil)
		back := Callback{State: q.Get("state"), Error: "e", ErrorDescription: text}
		_, err := w.FinishBrowser(t.Context(), w.Cluster, sealed, back)
		check(err, want)
		back.State = "guessed"
		_, err = w.FinishBrowser(t.Context(), w.Cluster, sealed, back)
		check(err, "")
	}
	basic := base64.StdEncoding.EncodeToString([]byte("hizo:a%2Bb"))
	check(poll(400, describe("a+b a%2Bb a&#43;b the-device-code "+basic)), "e: *** *** *** *** ***")
	check(poll(200, describe("an error with status 200")), "e: an error with status 200")
	check(poll(403, "<html>"), "HTTP status 403")
}

// Keycloak 26.7.3 can require PKCE in the device flow (keycloak/keycloak#9710). TestKeycloak in
// package web runs the real server.
func TestDeviceFlowAddsPKCEOnDemand(t *testing.T) {
	w := newFixture(t)
	_, _ = w.begin(nil) // fetches the discovery document
	var challenge string
	rejected := 0
	w.idp.SetHandler(func(out http.ResponseWriter, r *http.Request) {
		sum := sha256.Sum256([]byte(r.PostFormValue("code_verifier")))
		switch {
		case r.PostFormValue("code_challenge_method") == "S256":
			challenge = r.PostFormValue("code_challenge")
			fmt.Fprint(out, `{"device_code": "d", "user_code": "u", "verification_uri": "https://a", "expires_in": 60}`)
		case challenge == base64.RawURLEncoding.EncodeToString(sum[:]):
			http.Error(out, `{"error": "authorization_pending"}`, http.StatusBadRequest)
		default:
			rejected++
			http.Error(out, `{"error": "invalid_request"}`, http.StatusBadRequest)
		}
	})
	for range 2 {
		d, err := w.BeginDevice(t.Context(), w.Cluster, nil)
		w.want(err, "")
		w.Now += 5000
		_, _, err = w.PollDevice(t.Context(), w.Cluster, d.Ticket)
		w.want(err, "")
		if rejected != 3 {
			t.Errorf("%d requests were rejected, want those of the first login: one for each method", rejected)
		}
	}
}

func TestUnauthenticatedRequestsAreBounded(t *testing.T) {
	w := newFixture(t)
	flood := func(addresses int) {
		for i := range 1000 {
			w.From = netip.AddrFrom4([4]byte{10, byte(i % addresses), 0, 1})
			_, state, sealed, _ := w.BeginBrowser(t.Context(), "", nil)
			_ = w.finish(url.Values{"state": {state}}, sealed)
			_, _ = w.BeginDevice(t.Context(), w.Cluster, nil)
		}
	}
	flood(1)
	w.asked(perAddress.Burst)
	flood(250)
	w.asked(total.Burst/2 - perAddress.Burst)
	if len(w.polls) > total.Burst/2 || w.idp.Fetched.Load() != 1 {
		t.Errorf("%d tickets remembered, %d fetches", len(w.polls), w.idp.Fetched.Load())
	}
	w.From = netip.MustParseAddr("192.0.2.7")
	w.known.Add(w.From)
	w.want(w.finish(w.begin(nil)), "")

	// Even at the maximum login rate, memory stays bounded and every unexpired ticket is still
	// tracked.
	valid := int(Lifetime/total.Every) + total.Burst
	for i := range 3 * maxTrackedTickets {
		w.Now += 1000
		w.acquirePoll(w.Cluster, &ticket{ID: fmt.Sprint(i)})
		if _, wait := w.acquirePoll(w.Cluster, &ticket{ID: fmt.Sprint(max(0, i-valid))}); wait != never ||
			len(w.polls)+len(w.older) > 2*maxTrackedTickets {
			t.Fatalf("after %d tickets: wait %d, %d remembered", i, wait, len(w.polls)+len(w.older))
		}
	}
}

// An ID token's times are compared with the time after the wait for the provider.
func TestTimePassesDuringALogin(t *testing.T) {
	for _, device := range []bool{false, true} {
		for lifetime, want := range map[int64]issuer.Why{3600: "", 10: issuer.Expired} {
			w := newFixture(t)
			start := time.UnixMilli(w.Now)
			w.idp.SetHandler(func(out http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/keys":
					w.Now += 55_000
					w.idp.Serve(out, r)
				case "/token":
					fmt.Fprintf(out, `{"id_token": %q}`, w.idp.Sign(claims{
						"iss": w.idp.URL, "aud": issuertest.ClientID, "sub": "u1", "iat": w.Now / 1000,
						"exp": start.Unix() + lifetime,
					}))
				default:
					fmt.Fprintf(out, `{"issuer": "%[1]s", "jwks_uri": "%[1]s/keys",
						"authorization_endpoint": "%[1]s/auth", "token_endpoint": "%[1]s/token"}`, w.idp.URL)
				}
			})
			var err error
			if device {
				_, err = w.Provider.PollDevice(t.Context(), issuer.DeviceFlow{Code: "code"}, start)
			} else {
				_, err = w.Provider.Redeem(t.Context(), issuer.CodeFlow{}, "code", start)
			}
			w.want(err, want)
		}
	}
}

func TestApprovalIsKeptUntilTheLoginEnds(t *testing.T) {
	w := newFixture(t)
	sealed := w.device(300)
	w.idp.ReplyToken(claims{"sub": "u1"})
	w.Now += 5000
	var person *Person
	for range 2 {
		var err error
		person, _, err = w.PollDevice(t.Context(), w.Cluster, sealed)
		if w.want(err, ""); person.Subject != "u1" {
			t.Fatalf("got %v", person)
		}
	}
	w.EndDevice(person)
	_, _, err := w.PollDevice(t.Context(), w.Cluster, sealed)
	w.want(err, Used)
	w.asked(1)

	for i := range 2 * maxApproved {
		w.keepApproved(&Person{Ticket: fmt.Append(nil, i), Expires: 1}, 0)
	}
	full := len(w.approved)
	if w.keepApproved(person, 1); full != maxApproved || len(w.approved) != 1 {
		t.Errorf("%d approvals were kept, and %d after their expiry", full, len(w.approved))
	}
}
