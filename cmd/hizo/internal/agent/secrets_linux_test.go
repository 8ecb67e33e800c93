package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport/freeport"
)

var (
	processCount = flag.Int("processes", 64, "processes of one host in TestOnDemand/many")
	fleetSize    = flag.Int("hosts", 20, "agents in TestOnDemand/fleet, at most 1000")
)

func TestOnDemand(t *testing.T) {
	c := apitest.Start(t, apitest.Options{})
	for _, tt := range []struct {
		name string
		test func(*site)
	}{
		{"changes", testChanges}, {"access", testAccess}, {"revoked", testRevoked}, {"many", testManyProcesses},
		{"fleet", testFleet},
		{"dead", testDead}, {"aws", testAWS}, {"stuck", testStuck}, {"teams", testTeams},
	} {
		t.Run(tt.name, func(t *testing.T) { tt.test(newSite(t, c, tt.name)) })
	}
}

func testChanges(s *site) {
	h, get := s.host(s.workload.Client, ""), "GET /v1/secrets/"
	s.costs("inject:3", func() {
		for range 3 {
			h.expect(get+s.db, "", `"version":1,"fields":{"password":{"value":"one","encoding":"utf-8"}}`)
			h.expect(get+"changes/new", "", "NOT_FOUND")
			h.expect(get+"other/db", "", "PERMISSION_DENIED")
			h.expect("GET /v1/secrets", "", `[{"secret":"changes/db","version":1}]`)
		}
	})
	s.costs("inject:1", func() { h.expect(get+s.db+"?fresh=1", "", `"one"`) })
	s.put("db", "\xff\x00")
	s.put("new", "two")
	h.soon(get+s.db, `{"value":"/wA=","encoding":"base64"}`)
	h.soon(get+"changes/new", `"two"`)
	h.soon("GET /v1/secrets", `[{"secret":"changes/db","version":2},{"secret":"changes/new","version":1}]`)
	h.expect(get+s.db+"?version=1", "", `"one"`)
}

func testAccess(s *site) {
	for _, path := range []string{"db2", "team/a", "teams"} {
		s.put(path, "x")
	}
	other := fmt.Sprintf("allow: [{user: '%d', secrets: ['*']}", os.Getuid()+1)
	h := s.host(s.workload.Client, strings.Replace(allowing("access/db, access/team/"), "allow: [", other+", ", 1))
	otherUser := s.host(s.workload.Client, "socket: {path: s, "+other+"]}")
	for _, path := range []string{"secrets", "secrets/access/db", "processes/a"} {
		otherUser.expect("GET /v1/"+path, "", "403 Forbidden")
	}
	h.worker("a")
	h.expect("GET /v1/secrets", "", `[{"secret":"access/db","version":1},{"secret":"access/team/a","version":1}]`)
	for request, want := range map[string]string{
		"GET /v1/secrets/access/team/a":          "200 OK",
		"GET /v1/secrets/access/db2":             "403 Forbidden",
		"GET /v1/secrets/access/teams?process=a": "403 Forbidden",
		"GET /v1/secrets/access/team/..%2Fdb2":   "400 Bad",
		"GET /v1/secrets/access/db?process=b":    "409 Conflict",
		"PUT /v1/processes/a/uses/access/db2":    "403 Forbidden",
		"PUT /v1/processes/a/uses/access/db":     "has no version 2",
	} {
		h.expect(request, `{"version": 2}`, want)
	}
}

// When access to one secret is revoked, the agent drops that secret from its in-memory cache. It
// keeps reporting the versions in use of its other secrets.
func testRevoked(s *site) {
	s.put("other", "x")
	w := s.host(s.workload.Client, "").worker("a")
	w.expect("GET /v1/secrets/revoked/other?process=a", "", "200 OK")
	s.permit(`== Hizo::Secret::"revoked/db"`)
	w.soon("GET /v1/secrets/revoked/other", "PERMISSION_DENIED")
	w.hears("revoked/other", 0)
	w.soon("GET /v1/secrets", `[{"secret":"revoked/db","version":1}]`)
	await(s.t, "a consumer whose heartbeats are allowed", func() bool {
		return len(s.Leader().Store().Consumers(s.vault, "other")) == 0
	})
	s.put("db", "two")
	w.hears(s.db, 2)
	w.uses(2, "")
	s.shows(2, "")
}

// fork starts n real processes and returns when all of them have fetched the secret "db".
func (h *host) fork(n int, mode string) (end func()) {
	testenv.Programs(h.t, "perl")
	cmd := exec.Command("perl", "testdata/clients.pl", h.cfg.Socket.Path, h.db, strconv.Itoa(n), mode)
	cmd.Stderr = os.Stderr
	// Start the clients in their own session. Linux divides CPU time among sessions, so the clients
	// then cannot starve the cluster.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, err := cmd.StdinPipe()
	h.must(nil, err)
	out, err := cmd.StdoutPipe()
	h.must(nil, err)
	h.must(nil, cmd.Start())
	end = func() {
		in.Close()
		_ = cmd.Wait()
	}
	h.t.Cleanup(end)
	results := make([]byte, n)
	h.must(io.ReadFull(out, results))
	if failed := bytes.Count(results, []byte("-")); failed > 0 {
		h.t.Fatalf("%d of %d processes got no value", failed, n)
	}
	return end
}

func testManyProcesses(s *site) {
	h := s.host(s.workload.Client, "")
	s.costs("inject:1", func() { h.fork(*processCount, "get")() })
	s.costs("consume:1", func() {
		h.fork(*processCount, "follow")()
		h.fork(8, "follow")() // a second batch of workers, as in the next epoch of a training job
		s.shows(1, "")
	})
}

// Each host registers as one consumer of the secret. A host reports the new version only after all
// 8 of its workers have switched to it.
func testFleet(s *site) {
	var hosts []*host
	var cluster *client.Client
	for i := range *fleetSize {
		// ten hosts share one client, because all hosts count against the file descriptor limit of
		// the test process
		if i%10 == 0 {
			cluster = s.As(&hizov1.LoginResponse{Token: s.workload.Token}).Client
		}
		hosts = append(hosts, s.host(cluster, ""))
	}
	var workers []*worker
	each := fmt.Sprintf("consume:%d inject:%[1]d", len(hosts))
	s.costs(each, func() {
		for i := range 8 * len(hosts) {
			workers = append(workers, hosts[i%len(hosts)].worker(strconv.Itoa(i)))
		}
	})
	old := func() int { return len(s.Leader().Store().Lagging(s.vault, "db", 2)) }
	s.costs(each, func() {
		s.put("db", "two")
		for i, w := range workers {
			if i == 7*len(hosts) && old() != len(hosts) {
				s.t.Errorf("%d of %d hosts wait for their last worker", old(), len(hosts))
			}
			w.hears(s.db, 2)
			w.uses(2, "")
		}
		await(s.t, "all hosts at version 2", func() bool { return old() == 0 })
	})
	if got := len(s.consumers()); got != len(hosts) {
		s.t.Errorf("%d hosts are %d consumers", len(hosts), got)
	}
}

func testDead(s *site) {
	h := s.host(s.workload.Client, "")
	end := h.fork(1, "follow")
	s.shows(1, "")
	s.put("db", "two")
	if all := s.consumers(); len(all) != 1 || all[0].GetVersion() != 1 { // ignore the consumer's note, which appears only after noteAfter
		s.t.Fatalf("consumers: %v, want one of version 1", all)
	}
	end()
	s.shows(2, "")
	h.fork(1, "orphan")
	s.put("db", "three")
	s.shows(3, "")
}

// If a process keeps using an old secret version, the agent names that process in a note to the
// cluster. The note is still there after a leader change. The agent also uses the same secret as a
// variable, which must not register a second consumer.
func testStuck(s *site) {
	h := s.host(s.workload.Client, allowing("'*'")+
		"variables: {PW: 'hizo://stuck/db#password'}\nfiles: [{path: f, template: '{{variable \"PW\"}}'}]")
	train, loader := h.worker("train.py"), h.worker("worker")
	train.uses(1, "opened at\ntrain.py:12")
	s.put("db", "two")
	train.hears(s.db, 2)
	h.expect("GET /v1/secrets/stuck/db?process=train.py", "", `"two"`)
	note := fmt.Sprintf("train.py (pid %d): opened at?train.py:12", os.Getpid())
	s.shows(1, note+"; 2 processes in all")
	s.Kill(s.Leader())
	loader.stream.Close()
	s.shows(1, note)
	h.expect("DELETE /v1/processes/train.py/uses/"+s.db, "", "200 OK")
	s.shows(2, "")
}

func testAWS(s *site) {
	putKey := func(id string) {
		fields := map[string][]byte{"access_key_id": []byte(id), "secret_access_key": []byte("of " + id)}
		s.must(s.Engineer.Secrets().Put(s.t.Context(), &hizov1.PutRequest{Vault: s.vault, Path: "s3", Fields: fields}))
	}
	start := func(user int) (addr, token string) {
		listen := freeport.Addr()
		h := s.host(s.workload.Client, allowing("'*'")+
			fmt.Sprintf("aws: {listen: '%s', secret: aws/s3, token_file: t, users: ['%d']}", listen, user))
		if st, err := os.Stat(h.cfg.AWS.TokenFile); err != nil || st.Mode() != 0o600 {
			s.t.Errorf("the token file: %v, %v", st, err)
		}
		text, err := os.ReadFile(h.cfg.AWS.TokenFile)
		s.must(nil, err)
		return h.cfg.AWS.Listen, string(text)
	}
	get := func(addr, token string) (key map[string]string) {
		req, err := http.NewRequest(http.MethodGet, "http://"+addr, nil)
		s.must(nil, err)
		req.Header.Set("Authorization", token)
		resp, err := http.DefaultClient.Do(req)
		s.must(nil, err)
		defer resp.Body.Close()
		s.must(nil, json.NewDecoder(resp.Body).Decode(&key))
		return key
	}
	putKey("A")
	addr, token := start(os.Getuid())
	for _, got := range []map[string]string{get(addr, ""), get(addr, token+"x"), get(start(os.Getuid() + 1))} {
		if got["reason"] != hizov1.ReasonPermissionDenied {
			s.t.Errorf("another user got %v", got)
		}
	}
	s.costs("inject:2", func() { // one audit record for each of the key's two fields
		for range 64 {
			key := get(addr, token)
			end, _ := time.Parse(time.RFC3339, key["Expiration"])
			if _, ok := key["Token"]; !ok || key["SecretAccessKey"] != "of A" ||
				time.Until(end).Round(5*time.Minute) != 30*time.Minute {
				s.t.Fatalf("got %v", key)
			}
		}
	})
	putKey("B")
	await(s.t, "the new key", func() bool { return get(addr, token)["AccessKeyId"] == "B" })
}

// frozenConn is a connection to a node that stops responding, without closing, once frozen is set.
type frozenConn struct {
	net.Conn
	frozen *atomic.Bool
}

func (c frozenConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); !c.frozen.Load() {
			return n, err
		} else if err != nil {
			return 0, err
		}
	}
}

// If the node that the agent watches stops responding, the agent still learns of a revocation once
// the connection's keepalive fails.
func TestRevocationAtFrozenNode_Slow(t *testing.T) {
	s := newSite(t, apitest.StartAny(t, apitest.Options{}), "frozen")
	var frozen atomic.Bool
	cluster, err := client.New(client.Config{
		Addrs: s.Addrs(), CA: s.CA, Token: client.Token(s.workload.Token),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil || frozen.Load() { // new connections stand for the other nodes
				return conn, err
			}
			return frozenConn{conn, &frozen}, nil
		},
	})
	s.must(nil, err)
	t.Cleanup(func() { cluster.Close() })
	h := s.host(cluster, strings.Replace(allowing("'*'"), "secrets:", "variables: [PW], secrets:", 1)+
		"variables: {PW: 'hizo://frozen/db#password'}")
	h.soon("GET /v1/values/PW", `"one"`)
	h.expect("GET /v1/secrets/"+s.db, "", `"one"`)
	frozen.Store(true)
	s.permit(`== Hizo::Secret::"frozen/other"`)
	h.soon("GET /v1/secrets/"+s.db, "PERMISSION_DENIED")
	h.soon("GET /v1/values/PW", "PERMISSION_DENIED")
}

func TestOnDemandMistakes(t *testing.T) {
	for config, want := range map[string]string{
		allowing("'ml/*'"): "all below a folder",
		allowing("ml"):     "all below a folder",
		"aws: {listen: '0.0.0.0:1', secret: ml/s3, token_file: t}":                  "loopback",
		"aws: {listen: '127.0.0.1:1', secret: ml/s3}":                               "token_file",
		"aws: {listen: '127.0.0.1:1', secret: ml/s3, token_file: t, lifetime: 16m}": "from 17m",
	} {
		if _, err := ParseConfig([]byte(config), "."); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", config, err, want)
		}
	}
}
