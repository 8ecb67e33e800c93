package web

import (
	"bufio"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// loadVaults is a screen that also asks what is refused, and tries to change something.
func loadVaults(r *request) (page, error) {
	_, refused := hizov1.NewAuditServiceClient(r.conn).Search(r.ctx, &hizov1.SearchRequest{})
	_, _ = hizov1.NewAuthServiceClient(r.conn).Logout(client.WithRequestID(r.ctx, client.NewRequestID()), &hizov1.LogoutRequest{})
	list, err := hizov1.NewVaultServiceClient(r.conn).ListVaults(r.ctx, &hizov1.ListVaultsRequest{})
	return page{Data: "audit " + reasonOf(refused) + list.String()}, err
}

// openVaults opens that screen as the SecurityEngineer bob. The function waits for an event with a text.
func openVaults(t *testing.T, clock *clustertest.Clock) (*apitest.Cluster, func(string)) {
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	origin := strings.Replace(l.Addr().String(), "127.0.0.1", "http://localhost", 1)
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}, Configure: func(c *api.Config) {
		c.Web = &api.WebConfig{Origin: origin, Handler: func(conn grpc.ClientConnInterface) http.Handler {
			h := New(conn, Options{Name: "localhost"}).(*handler)
			_, err := h.templates.New("vaults").Parse(`<p id="vaults" data-live>{{.}}</p>`)
			check(err)
			h.screen("/vaults", screen{template: "vaults", load: loadVaults, live: true})
			return h
		}}
	}})
	server := c.Server(c.Leader().ID)
	go func() { _ = server.ServeWeb(l) }()
	c.User("bob", "SecurityEngineer")
	browser := http.Client{Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	login, err := browser.PostForm(origin+"/login", url.Values{"user": {"bob"}, "password": {apitest.Password}, requestField: {client.NewRequestID()}})
	check(err)
	login.Body.Close()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, origin+"/vaults", nil)
	req.AddCookie(login.Cookies()[0])
	req.Header.Set("Accept", "text/event-stream")
	stream, err := browser.Do(req)
	check(err)
	lines := bufio.NewScanner(stream.Body)
	return c, func(want string) {
		for t.Helper(); lines.Scan(); t.Log(lines.Text()) {
			if strings.Contains(lines.Text(), want) {
				return
			}
		}
		t.Fatalf("no event has %q: %v", want, lines.Err())
	}
}

func TestALiveScreenLeavesOneRecordAndEnds(t *testing.T) {
	for end, reason := range map[string]string{"idle": "UNAUTHENTICATED", "disabled": "UNAUTHENTICATED", "role": "PERMISSION_DENIED"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			clock := &clustertest.Clock{}
			c, await := openVaults(t, clock)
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
				_, err = c.Engineer.Identities().RevokeRole(t.Context(), &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "bob"})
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
			want := 2 // the opening, and one denial of the audit log for all updates
			if end == "role" {
				want++ // the denial that ends the screen
			}
			if len(records) != want || !strings.Contains(records[0], "live screen vaults") || !strings.HasPrefix(records[1], "audit") {
				t.Errorf("the screen has left the records %q", records)
			}
		})
	}
}
