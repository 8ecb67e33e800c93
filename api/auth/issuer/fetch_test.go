package issuer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
)

// clock is a fake clock that the test advances.
type clock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

type published struct {
	*issuer.Issuer
	ci    *issuertest.Issuer
	clock *clock
	log   *bytes.Buffer
}

// fetching returns an issuer that fetches its keys from the test issuer ci.
func fetching(t *testing.T, ci *issuertest.Issuer, change func(*issuer.Config)) *published {
	t.Helper()
	p := &published{ci: ci, clock: &clock{now: time.Now()}, log: new(bytes.Buffer)}
	f := issuer.NewFetcher(p.clock.Now, slog.New(slog.NewTextHandler(p.log, nil)))
	t.Cleanup(f.Close)
	c := issuer.Config{
		Kind: issuer.OIDC, URL: ci.URL, Audiences: []string{audience}, Algorithms: issuer.DefaultAlgorithms(),
		CA: ci.CA, Local: true, MaxAge: issuer.DefaultMaxAge,
	}
	if change != nil {
		change(&c)
	}
	var err error
	if p.Issuer, err = issuer.New(c, f); err != nil {
		t.Fatal(err)
	}
	return p
}

func (p *published) login(t *testing.T) string {
	t.Helper()
	_, err := verify(t, p.Issuer, p.ci.GitHub(audience, nil), time.Now())
	return why(err)
}

func (p *published) want(t *testing.T, what, want string, fetches int64) {
	t.Helper()
	if got := p.login(t); got != want {
		t.Errorf("%s: %s, want %s", what, got, want)
	}
	if got := p.ci.Fetched.Load(); got != fetches {
		t.Errorf("%s: the keys were fetched %d times, want %d", what, got, fetches)
	}
}

func TestKeysAreFetchedAndRotate(t *testing.T) {
	ci := issuertest.New(t)
	p := fetching(t, ci, nil)
	p.want(t, "first", "believed", 1)
	p.want(t, "again", "believed", 1)
	ci.Rotate("second", false)
	p.want(t, "a new key, too soon after the last fetch", string(issuer.UnknownKey), 1)
	p.clock.add(10 * time.Second)
	p.want(t, "a new key", "believed", 2)
	ci.Rotate("third", true)
	p.clock.add(10 * time.Second)
	p.want(t, "another new key", "believed", 3)
}

// TestUnknownKeysDoNotFlood checks that a flood of tokens with unknown key IDs causes only one
// fetch per interval.
func TestUnknownKeysDoNotFlood(t *testing.T) {
	ci := issuertest.New(t)
	p := fetching(t, ci, nil)
	p.want(t, "first", "believed", 1)
	p.clock.add(time.Minute)
	storm := make([]string, 40)
	for n := range storm {
		storm[n] = signRSA1(t, fmt.Sprint("kid-", n), []byte(fmt.Sprintf(`{"iss":%q,"sub":"x","aud":%q,"exp":%d}`,
			ci.URL, audience, time.Now().Add(time.Minute).Unix())))
	}
	var wg sync.WaitGroup
	for _, text := range storm {
		wg.Go(func() {
			if _, err := verify(t, p.Issuer, text, time.Now()); err == nil {
				t.Error("believed")
			}
		})
	}
	wg.Wait()
	p.want(t, "after the storm", "believed", 2)
}

func signRSA1(t *testing.T, kid string, payload []byte) string {
	t.Helper()
	ci := issuertest.New(t)
	ci.Rotate(kid, true)
	return ci.SignBytes(payload)
}

// TestUnreachableIssuer checks that only a few logins wait for an unreachable issuer, and that
// cached keys stay valid for a while.
func TestUnreachableIssuer(t *testing.T) {
	ci := issuertest.New(t)
	p := fetching(t, ci, nil)
	p.want(t, "first", "believed", 1)
	ci.SetHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	p.clock.add(11 * time.Hour)
	p.want(t, "keys of today", "believed", 1)
	p.clock.add(2 * time.Hour)
	p.want(t, "keys of yesterday", string(issuer.NoKeys), 1)
	ci.SetHandler(nil)
	p.want(t, "too soon after the failure", string(issuer.NoKeys), 1)
	p.clock.add(10 * time.Second)
	p.want(t, "back", "believed", 2)
}

// After a key fetch has failed, at most four logins may wait for the next fetch.
func TestFewWaitForAFailedIssuer(t *testing.T) {
	ci := issuertest.New(t)
	ci.SetHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	p := fetching(t, ci, nil)
	p.want(t, "refused", string(issuer.NoKeys), 0)
	release := make(chan struct{})
	ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		<-release
		ci.Serve(w, r)
	})
	p.clock.add(10 * time.Second)
	token := must(issuer.Parse(ci.GitHub(audience, nil)))
	results := make(chan error, 20)
	for range cap(results) {
		go func() {
			_, err := p.Verify(t.Context(), token, time.Now())
			results <- err
		}()
	}
	for range cap(results) - 4 {
		if err := <-results; why(err) != string(issuer.NoKeys) {
			t.Errorf("a login that did not wait: %v", err)
		}
	}
	close(release)
	for range 4 {
		if err := <-results; err != nil {
			t.Errorf("a login that waited: %v", err)
		}
	}
}

// TestWaitingIsBounded checks that a limited number of logins wait for a hanging issuer, and that
// each stops waiting when its context is canceled.
func TestWaitingIsBounded(t *testing.T) {
	ci := issuertest.New(t)
	release := make(chan struct{})
	ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-release:
		case <-r.Context().Done():
		}
		ci.Serve(w, r)
	})
	p := fetching(t, ci, nil)
	token := must(issuer.Parse(ci.GitHub(audience, nil)))
	ctx, cancel := context.WithCancel(t.Context())
	results := make(chan error, 512+14)
	for range cap(results) {
		go func() {
			_, err := p.Verify(ctx, token, time.Now())
			results <- err
		}()
	}
	for range 14 { // 512 logins wait; the other 14 fail immediately
		if err := <-results; why(err) != string(issuer.NoKeys) {
			t.Errorf("%v", err)
		}
	}
	cancel()
	for range 512 {
		if err := <-results; !errors.Is(err, context.Canceled) {
			t.Errorf("%v", err)
		}
	}
	done := make(chan error, 1)
	go func() {
		_, err := p.Verify(t.Context(), token, time.Now())
		done <- err
	}()
	close(release)
	if err := <-done; err != nil {
		t.Errorf("the fetch that they had waited for: %v", err)
	}
}

// TestFetchRejects lists the responses and addresses from which keys are not accepted.
func TestFetchRejects(t *testing.T) {
	elsewhere := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		t.Error("the redirect was followed")
	}))
	defer elsewhere.Close()
	canary := "do-not-repeat-me"
	for name, c := range map[string]struct {
		response func(ci *issuertest.Issuer) http.HandlerFunc
		change   func(*issuer.Config)
		says     string
	}{
		"loopback":   {nil, func(c *issuer.Config) { c.Local = false }, "--allow-local"},
		"unknown CA": {nil, func(c *issuer.Config) { c.CA = nil }, "--ca"},
		"another host": {func(*issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, elsewhere.URL, http.StatusFound) }
		}, nil, "redirected"},
		"another issuer's document": {func(ci *issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, `{"issuer":"https://other.example","jwks_uri":%q}`, ci.URL+"/keys")
			}
		}, nil, "its response"},
		"keys over http": {func(ci *issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, `{"issuer":%q,"jwks_uri":"http://%s"}`, ci.URL, canary)
			}
		}, nil, "its response"},
		"an endless response": {func(*issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, `{"issuer": "%s"}`, strings.Repeat("x", issuer.MaxKeySet))
			}
		}, nil, "its response"},
		"no JSON": {func(*issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, canary) }
		}, nil, "its response"},
		"a private key": {func(ci *issuertest.Issuer) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/keys" {
					key := ci.Key()
					fmt.Fprintf(w, `{"keys":[%s]}`, must(key.MarshalJSON()))
					return
				}
				ci.Serve(w, r)
			}
		}, nil, "private key"},
	} {
		t.Run(name, func(t *testing.T) {
			ci := issuertest.New(t)
			if c.response != nil {
				ci.SetHandler(c.response(ci))
			}
			p := fetching(t, ci, c.change)
			if got := p.login(t); got != string(issuer.NoKeys) {
				t.Errorf("%s", got)
			}
			if log := p.log.String(); !strings.Contains(log, c.says) || strings.Contains(log, canary) {
				t.Errorf("the log says: %s", log)
			}
		})
	}
}

func TestKeysURL(t *testing.T) {
	ci := issuertest.New(t)
	p := fetching(t, ci, func(c *issuer.Config) { c.KeysURL = ci.URL + "/keys" })
	ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/keys" {
			t.Errorf("asked for %s", r.URL.Path)
		}
		ci.Serve(w, r)
	})
	p.want(t, "first", "believed", 1)
}

// A closed Fetcher starts no fetches.
func TestClosedFetcher(t *testing.T) {
	ci := issuertest.New(t)
	f := issuer.NewFetcher(time.Now, slog.New(slog.DiscardHandler))
	i, err := issuer.New(issuer.Config{
		Kind: issuer.OIDC, URL: ci.URL, Audiences: []string{audience}, Algorithms: []string{"RS256"}, CA: ci.CA,
		Local: true, MaxAge: time.Hour,
	}, f)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	if _, err := verify(t, i, ci.GitHub(audience, nil), time.Now()); why(err) != string(issuer.NoKeys) ||
		ci.Fetched.Load() != 0 {
		t.Errorf("%v, %d fetches", err, ci.Fetched.Load())
	}
}

// A kubelet renews a long-lived token only at its first pod sync after 24 hours, so a slightly
// older token must be accepted.
func TestTokenOfALateKubelet(t *testing.T) {
	ci := issuertest.New(t)
	p, now := fetching(t, ci, nil), time.Now()
	token := ci.Kubernetes(audience, map[string]any{"exp": now.Add(48 * time.Hour).Unix()})
	if _, err := verify(t, p.Issuer, token, now.Add(24*time.Hour+5*time.Minute)); err != nil {
		t.Errorf("after a day: %v", err)
	}
	if _, err := verify(t, p.Issuer, token, now.Add(25*time.Hour+time.Minute)); why(err) != string(issuer.TooOld) {
		t.Errorf("after 25 hours: %v", err)
	}
}

// A token's times are compared with the time after the wait for the keys.
func TestTimePassesDuringAFetch(t *testing.T) {
	for claim, want := range map[string]string{"exp": string(issuer.Expired), "nbf": "believed"} {
		ci := issuertest.New(t)
		p := fetching(t, ci, nil)
		ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/keys" {
				p.clock.add(55 * time.Second)
			}
			ci.Serve(w, r)
		})
		now := time.Now()
		at := map[string]int64{"exp": now.Unix() + 10, "nbf": now.Unix() + 50}[claim]
		if _, err := verify(t, p.Issuer, ci.GitHub(audience, map[string]any{claim: at}), now); why(err) != want {
			t.Errorf("%s: %s, want %s", claim, why(err), want)
		}
	}
}
