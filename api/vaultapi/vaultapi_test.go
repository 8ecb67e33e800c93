package vaultapi_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// caller is a plain HTTP client that verifies the certificate by the address that it dials.
type caller struct {
	t           *testing.T
	client      *http.Client
	addr, token string
	header      [2]string
}

// start starts a cluster, by default of one node, with the vault "ml". It returns the cluster and a
// caller that sends requests to the leader as a SecurityEngineer.
func start(t *testing.T, o apitest.Options) (*apitest.Cluster, caller) {
	o.Nodes, o.Loopback = cmp.Or(o.Nodes, 1), clustertest.Loopback()
	o.ClientNames = []string{o.Loopback}
	o.Configure = func(c *api.Config) {
		c.Vault = vaultapi.Options{
			JWTMounts: []string{"gitlab"}, Redirect: func(net.Addr) bool { return !o.Splice },
		}.New
	}
	c := apitest.Start(t, o)
	c.Vault("ml")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.CA)
	client := &http.Client{
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: o.Splice},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	t.Cleanup(client.CloseIdleConnections)
	return c, caller{t: t, client: client, addr: c.Addr(c.Leader().ID), token: c.Engineer.Token}
}

func (c caller) as(token string) caller        { c.token = token; return c }
func (c caller) at(addr string) caller         { c.addr = addr; return c }
func (c caller) with(key, value string) caller { c.header = [2]string{key, value}; return c }

type reply struct {
	status int // HTTP status; 0 if there was no response
	header http.Header
	text   string
	Auth   struct {
		Token    string `json:"client_token"`
		Accessor string
		Seconds  int `json:"lease_duration"`
	}
}

// try sends "VERB PATH BODY", and checks the invariants of every response.
func (c caller) try(line string) reply {
	c.t.Helper()
	verb, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	req := must(http.NewRequestWithContext(c.t.Context(), verb, "https://"+c.addr+"/v1/"+path, strings.NewReader(body)))
	req.Header.Set("X-Vault-Token", c.token)
	if c.header[0] != "" {
		req.Header.Set(c.header[0], c.header[1])
	}
	res, err := c.client.Do(req)
	if err != nil {
		return reply{text: err.Error()}
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		return reply{text: err.Error()}
	}
	r := reply{status: res.StatusCode, header: res.Header, text: string(text)}
	if res.Header.Get("Content-Type") != "application/json" || res.Header.Get("Cache-Control") != "no-store" {
		c.t.Errorf("%.80s: headers %v", line, res.Header)
	}
	if r.status == 404 && strings.Contains(r.text, `"errors":["`) {
		c.t.Errorf("%.80s: clients do not show the message of a 404: %s", line, text)
	}
	if err := json.Unmarshal(text, &r); err != nil && r.status != 204 && verb != "HEAD" {
		c.t.Errorf("%.80s: %v in %q", line, err, text)
	}
	return r
}

// want sends a request, and checks that the response has the given status and contains the given
// texts.
func (c caller) want(line string, status int, texts ...string) reply {
	c.t.Helper()
	r := c.try(line)
	for _, text := range append(texts, "") {
		if r.status != status || !strings.Contains(r.text, text) {
			c.t.Errorf("%.100s\n got %d %s want %d %s", line, r.status, r.text, status, text)
			break
		}
	}
	return r
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func follower(c *apitest.Cluster) *clustertest.Node {
	if c.Nodes[0] == c.Leader() {
		return c.Nodes[1]
	}
	return c.Nodes[0]
}

// lossy is a node that commits a write but loses its result, as a deposed leader does.
type lossy struct {
	api.Node
	lose, reject *atomic.Bool // lose drops the next proposal's result; reject fails all later proposals
}

func (n lossy) ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error) {
	lose := n.lose.Swap(false)
	if !lose && n.reject.Load() {
		return fsm.Result{}, &cluster.NotLeaderError{}
	}
	result, err := n.Node.ProposeAfter(ctx, cmd, enqueued)
	if lose {
		return fsm.Result{}, &cluster.UnknownOutcomeError{Err: errors.New("leadership lost")}
	}
	return result, err
}

func TestWriteThatMayHaveTakenEffectIsNo5xx(t *testing.T) {
	t.Parallel()
	var lose, reject atomic.Bool
	_, alice := start(t, apitest.Options{Wrap: func(_ string, n api.Node) api.Node { return lossy{n, &lose, &reject} }})
	lose.Store(true)
	alice.want(`PUT ml/data/a {"data":{"k":"1"}}`, 200, `"version":1`)

	const second = `PUT ml/data/a {"data":{"k":"2"},"options":{"cas":1}}`
	lose.Store(true)
	reject.Store(true)
	alice.want(second, 409, "outcome unknown")
	alice.want(`PUT ml/data/a {"data":{"k":"never proposed"}}`, 503)
	reject.Store(false)
	alice.want(second, 200, `"version":2`)
	alice.want("GET ml/data/a", 200, `{"k":"2"}`, `"version":2`)

	// the Connect protocol must not report such a write with a 5xx status either
	asJSON := func(id string) (status int, text, usedID string) {
		body := strings.NewReader(`{"vault":"ml","path":"a","text":{"k":"3"}}`)
		req := must(http.NewRequestWithContext(t.Context(), "POST",
			"https://"+alice.addr+hizov1.SecretService_Put_FullMethodName, body))
		req.Header = http.Header{
			"Content-Type": {"application/json"}, "Authorization": {"Bearer " + alice.token},
			"Hizo-Request-Id": strings.Fields(id),
		}
		res := must(alice.client.Do(req))
		defer res.Body.Close()
		return res.StatusCode, string(must(io.ReadAll(res.Body))), res.Header.Get(hizov1.MetaRequestID)
	}
	lose.Store(true)
	status, text, id := asJSON("")
	if status != 409 || !strings.Contains(text, hizov1.ReasonUnknownOutcome) {
		t.Errorf("a lost result: %d %s", status, text)
	}
	if status, text, _ := asJSON(id); status != 200 {
		t.Errorf("the repeated write: %d %s", status, text)
	}
	alice.want("GET ml/data/a", 200, `{"k":"3"}`, `"version":3`)
}

func TestFollowerPassesOnAcrossFailOver(t *testing.T) {
	t.Parallel()
	c, alice := start(t, apitest.Options{Options: clustertest.Options{Nodes: 3}, Splice: true})
	first, other := c.Leader(), follower(c)
	write := func(at *clustertest.Node, cas int) {
		t.Helper()
		var r reply
		c.Await("a write", func() bool {
			r = alice.at(c.Addr(at.ID)).try(fmt.Sprintf(`PUT ml/data/a {"data":{"n":%d},"options":{"cas":%[1]d}}`, cas))
			return r.status != 0 && r.status != 503 && r.status != 409
		})
		if !strings.Contains(r.text, fmt.Sprintf(`"version":%d`, cas+1)) {
			t.Fatalf("cas %d at %s: %d %s", cas, at.ID, r.status, r.text)
		}
	}
	write(other, 0)
	write(first, 1)
	c.Await("each node to tell its own role", func() bool {
		standby := alice.at(c.Addr(follower(c).ID))
		return alice.at(c.Addr(c.Leader().ID)).try("GET sys/health").status == 200 &&
			standby.try("GET sys/health").status == 429 &&
			strings.Contains(standby.try("GET sys/leader").text, `"is_self":false`)
	})
	c.Transfer(first, other)
	write(first, 2) // sent over a connection to the former leader
	c.Kill(other)
	write(first, 2) // the next leader recognizes the retried write
	write(first, 3)
}

func TestEachNodeDescribesItself(t *testing.T) {
	t.Parallel()
	// the "wan" profile keeps the leader stable, even on a busy machine
	c, alice := start(t, apitest.Options{Options: clustertest.Options{Nodes: 3, Profile: "wan"}})
	ended := alice.as(c.Login("alice").Token)
	ended.want("PUT auth/token/revoke-self", 204)
	ended.want("GET sys/health", 200, `"initialized":true`, `"sealed":false`, `"standby":false`)
	ended.want("HEAD sys/health?activecode=299", 299)
	ended.want("GET sys/health?activecode=7", 400)
	ended.want("GET sys/seal-status", 200, `"version":"1.`, `"build_date":"2`)
	ended.want("GET sys/init", 200, `{"initialized":true}`)
	ended.want("PUT sys/init {}", 405)

	standby := alice.at(c.Addr(follower(c).ID))
	standby.want("GET sys/health", 429, `"standby":true`)
	standby.want("GET sys/health?standbyok=true", 200)
	standby.want("GET sys/health?standbycode=299&sealedcode=298", 299)
	standby.want("GET sys/leader", 200, `"is_self":false`, `"leader_address":"https://`+alice.addr+`"`)
	const path = "ml/data/a%2Fb?version=1"
	if got := standby.want("GET "+path, 307).header.Get("Location"); got != "https://"+alice.addr+"/v1/"+path {
		t.Errorf("a follower that passes nothing on sends the client to %q", got)
	}

	must(c.Engineer.Cluster().Seal(t.Context(), &hizov1.SealRequest{}))
	alice.want("GET sys/health", 503, `"sealed":true`)
	alice.want("GET ml/data/a", 503, "sealed")
}
