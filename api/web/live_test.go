package web

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/clustertest"
)

const requestField = "request-id"

// loadVaults loads a test screen that lists the vaults. It also makes a call that is denied, and
// attempts a mutation.
func loadVaults(r *frame.Request) (frame.Page, error) {
	_, rejected := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx, &hizov1.SearchRequest{})
	_, _ = hizov1.NewAuthServiceClient(r.Conn).Logout(client.WithRequestID(r.Ctx, client.NewRequestID()),
		&hizov1.LogoutRequest{})
	list, err := hizov1.NewVaultServiceClient(r.Conn).ListVaults(r.Ctx, &hizov1.ListVaultsRequest{})
	return frame.Page{Data: "audit " + frame.ReasonOf(rejected) + list.String()}, err
}

// site is a node whose web UI includes the loadVaults screen, with a session for the
// SecurityEngineer bob.
type site struct {
	*apitest.Cluster
	h       *frame.Handler
	origin  string
	browser http.Client
	session *http.Cookie
}

func (s *site) check(err error) {
	if s.T.Helper(); err != nil {
		s.T.Fatal(err)
	}
}

func startSite(t testing.TB, clock *clustertest.Clock, configure ...func(*api.Config)) *site {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &site{
		origin: strings.Replace(l.Addr().String(), "127.0.0.1", "http://localhost", 1),
		browser: http.Client{Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error {
			return http.ErrUseLastResponse
		}},
	}
	s.Cluster = apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock},
		Configure: func(c *api.Config) {
			c.Web = &api.WebConfig{Origin: s.origin, Handler: func(conn grpc.ClientConnInterface) http.Handler {
				s.h = New(conn, Options{Name: "localhost"}).(*frame.Handler)
				return s.h
			}}
			for _, f := range configure {
				f(c)
			}
		}})
	s.h.Templates(fstest.MapFS{"test.html": {Data: []byte(`{{define "names"}}<p id="vaults" data-live>{{.}}</p>{{end}}`)}}, nil)
	s.h.Screen("/vaults", frame.Screen{Template: "names", Load: loadVaults, Live: true})
	server := s.Server(s.Leader().ID)
	go func() { _ = server.ServeWeb(l) }()
	s.useNewEngineer("bob")
	return s
}

// useNewEngineer creates a SecurityEngineer, and makes later requests use that user's session.
func (s *site) useNewEngineer(user string) {
	s.User(user, "SecurityEngineer")
	login, err := s.browser.PostForm(s.origin+"/login", url.Values{
		"user": {user}, "password": {apitest.Password}, requestField: {client.NewRequestID()},
	})
	s.check(err)
	login.Body.Close()
	s.session = login.Cookies()[0]
}

// ask sends a request as bob. The header arguments are alternating names and values.
func (s *site) ask(method, path string, header ...string) *http.Response {
	req, _ := http.NewRequestWithContext(s.T.Context(), method, s.origin+path, nil)
	req.AddCookie(s.session)
	for pair := range slices.Chunk(header, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	got, err := s.browser.Do(req)
	s.check(err)
	return got
}

// open opens the event stream of a screen. The returned function waits for an event that contains
// the given text.
func (s *site) open(path string) func(string) {
	lines := bufio.NewScanner(s.ask("GET", path, "Accept", "text/event-stream").Body)
	return func(want string) {
		for s.T.Helper(); lines.Scan(); s.T.Log(lines.Text()) {
			if strings.Contains(lines.Text(), want) {
				return
			}
		}
		s.T.Fatalf("no event has %q: %v", want, lines.Err())
	}
}

// slowScreen registers a live screen that renders until its request ends. The channel gets a value
// when a render begins.
func (s *site) slowScreen(path string, public bool) chan struct{} {
	rendering := make(chan struct{}, 4)
	s.h.Screen(path, frame.Screen{Template: "names", Live: true, Public: public, Load: func(r *frame.Request) (frame.Page, error) {
		rendering <- struct{}{}
		<-r.Context().Done()
		return frame.Page{}, r.Context().Err()
	}})
	return rendering
}

// openInBackground opens the event stream of a screen until ctx is done.
func (s *site) openInBackground(ctx context.Context, path string) {
	req, _ := http.NewRequestWithContext(ctx, "GET", s.origin+path, nil)
	req.AddCookie(s.session)
	req.Header.Set("Accept", "text/event-stream")
	go func() {
		if got, err := http.DefaultClient.Do(req); err == nil {
			got.Body.Close()
		}
	}()
}

func TestPublicAndPrivateScreensHaveSeparateRenderSlots(t *testing.T) {
	t.Parallel()
	s := startSite(t, nil)
	s.browser.Timeout = 10 * time.Second
	public, private := s.slowScreen("/public", true), s.slowScreen("/private", false)

	ctx, cancel := context.WithCancel(t.Context())
	s.openInBackground(ctx, "/public")
	<-public
	s.openInBackground(t.Context(), "/private")
	<-private
	s.useNewEngineer("carol")
	s.open("/vaults")(`"tree"`) // takes the second private slot
	cancel()

	s.openInBackground(t.Context(), "/private")
	<-private
	s.open("/login")(`"tree"`)
}

func TestSlowScreensOfOneUserDoNotStopOtherUsers(t *testing.T) {
	t.Parallel()
	s := startSite(t, nil)
	rendering := s.slowScreen("/slow", false)
	for range cap(rendering) {
		s.openInBackground(t.Context(), "/slow")
	}
	s.useNewEngineer("carol")
	<-rendering
	for range 5 { // bob's other screens arrive meanwhile
		s.open("/vaults")(`"tree"`)
	}
	if n := len(rendering); n > 0 {
		t.Errorf("bob holds %d render slots, want 1", 1+n)
	}
}

func TestALinkOfAnotherSiteDoesNotExtendTheSession(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	s := startSite(t, clock)
	for range 2 {
		clock.Advance(10 * time.Minute)
		if got := s.ask("GET", "/"); got.StatusCode != http.StatusOK {
			t.Fatalf("a person who is at work: %s", got.Status)
		}
	}
	clock.Advance(10 * time.Minute)
	for _, from := range []string{"same-site", "cross-site"} {
		for _, path := range s.h.Screens() {
			got := s.ask("GET", path, "Sec-Fetch-Site", from, "Sec-Fetch-Mode", "navigate",
				"Sec-Fetch-Dest", "document")
			if got.StatusCode != http.StatusOK || got.Header.Get("Refresh") != "" {
				t.Errorf("%s, %s: %s, %v", path, from, got.Status, got.Header)
			}
		}
	}
	s.ask("GET", "/login") // another site can lead the browser here, through the redirect from /sso/start
	s.ask("POST", "/link") // the page's script posts a link's code here without any user action
	clock.Advance(6 * time.Minute)
	s.Vault("later")
	if got := s.ask("GET", "/"); got.StatusCode != http.StatusSeeOther {
		t.Errorf("after 16 idle minutes: %s", got.Status)
	}
}

func TestALiveScreenLeavesOneRecordAndEnds(t *testing.T) {
	for end, reason := range map[string]string{
		"idle": "UNAUTHENTICATED", "disabled": "UNAUTHENTICATED", "role": "PERMISSION_DENIED",
	} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			clock := &clustertest.Clock{}
			c := startSite(t, clock)
			await := c.open("/vaults")
			await("audit PERMISSION_DENIED")
			clock.Advance(10 * time.Minute) // an update must not extend the session
			c.Vault("news")
			await("news")
			var err error
			switch end {
			case "idle":
				clock.Advance(6 * time.Minute)
				c.Vault("later")
			case "disabled":
				_, err = c.Engineer.Identities().DisableUser(t.Context(), &hizov1.DisableRequest{Name: "bob"})
			case "role":
				_, err = c.Engineer.Identities().RevokeRole(t.Context(),
					&hizov1.RoleRequest{Role: "SecurityEngineer", Name: "bob"})
			}
			if err != nil {
				t.Fatal(err)
			}
			await(`"reason":"` + reason)
			var records []string
			store := c.Leader().Store()
			for rec := range store.AuditRecords(0, store.AuditSize()) {
				if rec.Principal == "user/bob" && rec.Action != "login" {
					records = append(records, rec.Action+": "+rec.Detail)
				}
			}
			want := 2 // one record for opening the screen, and one for all its denied audit searches
			if end == "role" {
				want++ // one more record for the denial that ends the stream
			}
			if len(records) != want || !strings.Contains(records[0], "live screen names") ||
				!strings.HasPrefix(records[1], "audit") {
				t.Errorf("the screen has left the records %q", records)
			}
		})
	}
}

// The login page is public, so its handler ignores the session. An event stream of that page may
// still carry a user's cookie. Such a stream is charged to that user's limit, and is closed when
// the user is disabled.
func TestStreamsOfTheLoginPageAreBoundedAndEnd(t *testing.T) {
	t.Parallel()
	s := startSite(t, nil, func(c *api.Config) { c.Limits.WebRequests, c.Limits.TokenCheck = 6, 10*time.Millisecond })
	var open []*http.Response
	for _, want := range []int{http.StatusOK, http.StatusOK, http.StatusOK, http.StatusServiceUnavailable} {
		got := s.ask("GET", "/login", "Accept", "text/event-stream")
		if got.StatusCode != want {
			t.Fatalf("stream %d: status %d, want %d", len(open)+1, got.StatusCode, want)
		}
		open = append(open, got)
	}
	_, err := s.Engineer.Identities().DisableUser(t.Context(), &hizov1.DisableRequest{Name: "bob"})
	s.check(err)
	for _, stream := range open {
		if _, err := io.Copy(io.Discard, stream.Body); err != nil {
			t.Errorf("a stream did not end with its login: %v", err)
		}
	}
}
