package observe_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/api/service/health"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// listen starts a monitoring server that has no node attached yet.
func listen(t *testing.T, id string) *observe.Server {
	t.Helper()
	s, err := observe.Listen(observe.Config{Listen: "127.0.0.1:0", Node: id})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func get(t *testing.T, s *observe.Server, path string) (int, string) {
	t.Helper()
	resp, err := http.Get("http://" + s.Addr() + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}

// await polls until the node is ready or, if a reason is given, until it is unready for that
// reason.
func await(t *testing.T, s *observe.Server, reason string) {
	t.Helper()
	deadline := time.After(clustertest.Patience)
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		code, body := get(t, s, "/readyz")
		var r observe.Readiness
		if err := json.Unmarshal([]byte(body), &r); err != nil {
			t.Fatalf("%s: %v", body, err)
		}
		if (code == http.StatusOK) != r.Ready || r.Ready != (len(r.Reasons) == 0) {
			t.Fatalf("code %d and body disagree: %s", code, body)
		}
		has := slices.ContainsFunc(r.Reasons, func(r observe.Reason) bool { return r.Reason == reason })
		if reason == "" && r.Ready || has {
			return
		}
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("never %q: %s", reason, body)
		}
	}
}

func alive(t *testing.T, s *observe.Server) {
	t.Helper()
	if code, body := get(t, s, "/healthz"); code != http.StatusOK {
		t.Errorf("healthz returned %d: %s", code, body)
	}
}

func TestReadinessGivesReasons(t *testing.T) {
	c := clustertest.New(t, clustertest.Options{})
	first := c.Nodes[0]
	s := listen(t, first.ID)
	await(t, s, observe.Starting)
	alive(t, s)
	s.Attach(first, nil)
	await(t, s, observe.NotInitialized)
	alive(t, s)
	c.Init()
	for _, n := range c.Nodes[1:] {
		c.Join(n)
		c.Approve(n.ID)
	}
	c.AwaitReady()
	await(t, s, "")

	// With two of three nodes down, the last node has no leader and no quorum, but is still alive.
	for _, n := range c.Nodes[1:] {
		c.Kill(n)
	}
	await(t, s, observe.Leaderless)
	alive(t, s)
	for _, n := range c.Nodes[1:] {
		c.Restart(n)
	}
	c.AwaitReady()
	await(t, s, "")

	// Seal the cluster manually.
	leader := c.Leader()
	cl, _ := leader.Store().Cluster()
	cmd := fsm.Command{
		Principal: "user/dana", Reads: []fsm.Read{{Object: fsm.ObjCluster, Index: cl.Changed}},
		Audits: []fsm.Audit{{Decision: fsm.Allowed, Action: "cluster.seal", Resource: "system"}},
		Body:   &fsm.SealFlag{Sealed: true},
	}
	if result, err := leader.Propose(t.Context(), cmd); err != nil || result.Code != fsm.CodeOK {
		t.Fatalf("seal: %+v %v", result, err)
	}
	await(t, s, observe.Sealed)
	alive(t, s)

	s.Stopping()
	await(t, s, observe.Stopping)
	alive(t, s)
}

func TestOnlyReadsAndOnlyItsPaths(t *testing.T) {
	s := listen(t, "n1")
	for path, want := range map[string]int{"/": 404, "/debug/pprof/": 404, "/healthz": 200, "/readyz/": 404} {
		if code, _ := get(t, s, path); code != want {
			t.Errorf("%s returned %d, want %d", path, code, want)
		}
	}
	resp, err := http.Post("http://"+s.Addr()+"/healthz", "text/plain", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("POST returned %d", resp.StatusCode)
	}
}

// A stalled node fails both /healthz and /readyz. The probes must not call the node's other
// methods, which would block.
func TestStalledNodeFailsEveryProbe(t *testing.T) {
	s := listen(t, "n1")
	s.Attach(stalled{}, nil)
	for _, path := range []string{"/healthz", "/readyz"} {
		if code, body := get(t, s, path); code != http.StatusServiceUnavailable || !strings.Contains(body, "stuck") {
			t.Errorf("%s returned %d: %s", path, code, body)
		}
	}
	if _, body := get(t, s, "/metrics"); !strings.Contains(body, `hizo_not_ready{reason="stalled"} 1`) {
		t.Errorf("the metrics do not show the stall:\n%s", body)
	}
	service := health.New(health.Config{Node: stalled{}, Context: t.Context()})
	for _, name := range []string{"", hizov1.HealthLive, hizov1.HealthReady, hizov1.HealthLeader} {
		r, err := service.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{Service: name})
		if r.GetStatus() != grpc_health_v1.HealthCheckResponse_NOT_SERVING {
			t.Errorf("gRPC health of %q: %v, %v", name, r, err)
		}
	}
}

// stalled is a fake node that reports that it is stalled. Its methods that read the state panic,
// because on a real stalled node they could block.
type stalled struct{ *cluster.Node }

func (stalled) Stalled() error { return errors.New("stuck") }

func (stalled) LeaderPosition(ctx context.Context) (uint64, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

// Connections to the monitoring port are limited, because they use the node's file descriptors.
func TestConnectionsAreShared(t *testing.T) {
	s := listen(t, "n1")
	attacker := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}
	served := 0
	for range 200 {
		conn, err := attacker.Dial("tcp", s.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n")
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			served++
		}
	}
	if served != 128 {
		t.Errorf("one address holds %d connections", served)
	}
	if code, body := get(t, s, "/healthz"); code != http.StatusOK {
		t.Errorf("a probe from elsewhere: %d %s", code, body)
	}
}

func TestScrapesOverBudgetAreThrottled(t *testing.T) {
	s := listen(t, "n1")
	scrapes := func(n int) time.Duration {
		begin := time.Now()
		for range n {
			if code, _ := get(t, s, "/metrics"); code != http.StatusOK {
				t.Fatalf("status %d", code)
			}
		}
		return time.Since(begin)
	}
	for n := 0; scrapes(10) < 800*time.Millisecond; n += 10 {
		if n > 1000 {
			t.Fatal("1000 scrapes, and none has waited")
		}
	}
	if code, body := get(t, s, "/healthz"); code != http.StatusOK {
		t.Errorf("a probe from the same address: %d %s", code, body)
	}
}
