package api_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// fromAddr returns a dial option that sets the client's source address.
func fromAddr(addr string) grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) {
		return (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(addr)}}).DialContext(ctx, "tcp", to)
	})
}

// alone returns the options for a single-node cluster, which starts faster than three nodes.
func alone(limits api.Limits) apitest.Options {
	opts := apitest.Options{Limits: limits}
	opts.Nodes, opts.Development = 1, true
	return opts
}

// silent starts n calls that never send their request message, and returns once the node has seen
// them.
func silent(t *testing.T, conn *grpc.ClientConn, n int) []grpc.ClientStream {
	t.Helper()
	var list []grpc.ClientStream
	for range n {
		s, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true},
			hizov1.AuthService_Login_FullMethodName)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, s)
	}
	// The node reads a connection's requests in order, so a response to this health check shows
	// that it has seen the earlier calls.
	_, _ = grpc_health_v1.NewHealthClient(conn).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	return list
}

// An attacker with a few addresses starts calls but never sends a request message. These calls must
// not exhaust the node's concurrency limits for unauthenticated clients, health probes or key
// holders.
func TestIdleCallsBlockNoClient(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{UnauthenticatedCalls: 64, Ceremonies: 8, Health: 8, Streams: 1000}))
	ctx, leader := t.Context(), c.Leader().ID
	for i := range 4 {
		conn := dial(t, c, leader, fromAddr(fmt.Sprintf("127.0.1.%d", i+1)))
		silent(t, conn, 100)
		for range 20 { // also attack the slots reserved for key holders and health probes
			for _, method := range []string{
				hizov1.ClusterService_Unseal_FullMethodName, grpc_health_v1.Health_Check_FullMethodName,
			} {
				if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, method); err != nil {
					t.Fatal(err)
				}
			}
		}
		_, _ = hizov1.NewAuthServiceClient(conn).Login(ctx, &hizov1.LoginRequest{User: "alice", Password: []byte("x")})
	}
	for who, addr := range map[string]string{
		"a client that has logged in": "127.0.0.1", "another unauthenticated client": "127.0.2.1",
	} {
		conn := dial(t, c, leader, fromAddr(addr))
		if _, err := hizov1.NewAuthServiceClient(conn).Login(ctx, &hizov1.LoginRequest{
			User: "alice", Password: []byte(apitest.Password),
		}); err != nil {
			t.Errorf("%s: login: %v", who, err)
		}
		if _, err := grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{}); err != nil {
			t.Errorf("%s: health: %v", who, err)
		}
		if _, err := hizov1.NewClusterServiceClient(conn).Unseal(ctx,
			&hizov1.UnsealRequest{Share: "x"}); reasonOf(err) != hizov1.ReasonWrongShare {
			t.Errorf("%s: unseal: %v", who, err)
		}
	}
	c.Await("a count of what was rejected", func() bool {
		return counted(t, c, "anonymous", "authenticate", fsm.Failed) >= 300
	})
	found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Principal: "anonymous", Action: "authenticate"})
	if err != nil {
		t.Fatal(err)
	}
	for _, rec := range found.GetRecords() {
		if rec.GetClientAddress() == "" && rec.GetClaims()["sources"] == "" {
			t.Errorf("the auditor does not see where it came from: %v", rec)
		}
	}
}

// A call that sends no message times out after a few seconds, even if it is authenticated. A stream
// that has sent its message stays open.
func TestSilentCallsEnd(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{RequestReadTimeout: time.Second, UnauthenticatedCallTimeout: time.Second}))
	ctx := t.Context()
	conn := dial(t, c, c.Leader().ID)
	watch, err := grpc_health_v1.NewHealthClient(conn).Watch(ctx, &grpc_health_v1.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	tail, err := hizov1.NewAuditServiceClient(conn).Tail(bearer(ctx, c.Engineer.Token),
		&hizov1.TailRequest{Follow: true, Last: 1})
	if err != nil {
		t.Fatal(err)
	}
	talk, err := reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := talk.Send(&reflectionpb.ServerReflectionRequest{
		MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{},
	}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		for what, s := range map[string]grpc.ClientStream{
			"of an unauthenticated client": silent(t, conn, 1)[0], "with a login": begin(t, conn, c.Engineer.Token),
		} {
			if err := s.RecvMsg(new(hizov1.LoginResponse)); reasonOf(err) != hizov1.ReasonOverloaded {
				t.Errorf("a silent call %s: %v", what, err)
			}
		}
	}
	for err == nil { // an unauthenticated stream times out even after sending its message
		_, err = talk.Recv()
	}
	if reasonOf(err) != hizov1.ReasonOverloaded {
		t.Errorf("an unauthenticated client's stream: %v", err)
	}
	for what, recv := range map[string]func() error{
		"health": func() error {
			_, err := watch.Recv()
			return err
		}, "tail": func() error { _, err := tail.Recv(); return err },
	} {
		if err := recv(); err != nil {
			t.Errorf("an open stream of %s: %v", what, err)
		}
	}
	if _, err := c.Engineer.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil { // write one more audit record
		t.Fatal(err)
	}
	if _, err := tail.Recv(); err != nil {
		t.Errorf("the open tail: %v", err)
	}
}

// begin starts an authenticated call, and sends no message.
func begin(t *testing.T, conn *grpc.ClientConn, token string) grpc.ClientStream {
	t.Helper()
	s, err := conn.NewStream(bearer(t.Context(), token), &grpc.StreamDesc{ClientStreams: true},
		hizov1.SecretService_Put_FullMethodName)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Idle connections are evicted to make room for other clients, both before and after their TLS
// handshake.
func TestIdleConnectionsGiveWay(t *testing.T) {
	t.Parallel()
	for name, limits := range map[string]api.Limits{"silent": {Queued: 40}, "established": {Connections: 40}} {
		limits.Handshake = time.Minute // so that no connection frees its slot by timing out
		t.Run(name, func(t *testing.T) {
			c := apitest.Start(t, alone(limits))
			for range 100 {
				conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}).Dial("tcp",
					c.Addr(c.Leader().ID))
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				if limits.Connections != 0 { // the handshake fails for connections above the limit
					_ = tls.Client(conn, &tls.Config{InsecureSkipVerify: true}).Handshake()
				}
			}
			for _, addr := range []string{"127.0.0.1", "127.0.2.1"} {
				conn := dial(t, c, c.Leader().ID, fromAddr(addr))
				if _, err := grpc_health_v1.NewHealthClient(conn).Check(t.Context(),
					&grpc_health_v1.HealthCheckRequest{}); err != nil {
					t.Errorf("%s: %v", addr, err)
				}
			}
			c.Await("a count of what was rejected", func() bool {
				return counted(t, c, "anonymous", "authenticate", fsm.Failed) >= 80
			})
		})
	}
}

// announce starts n calls on one connection. Each call announces a message of the given size, but
// never sends it. No gRPC client does that, so the frames are written by hand (RFC 9113, RFC 7541).
func announce(t *testing.T, c *apitest.Cluster, token, method string, size uint32, n int) {
	t.Helper()
	rawCalls(t, c, token, method, binary.BigEndian.AppendUint32([]byte{0}, size), 0, n)
}

// rawCalls starts n calls with one DATA frame each, and gives the node no flow-control window for
// responses. The returned channel is closed when the connection closes.
func rawCalls(t *testing.T, c *apitest.Cluster, token, method string, data []byte, flags byte, n int) <-chan struct{} {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.CA)
	conn, err := tls.Dial("tcp", c.Addr(c.Leader().ID), &tls.Config{
		RootCAs: roots, ServerName: hizov1.ServerName, NextProtos: []string{"h2"},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	closed := make(chan struct{})
	go func() { _, _ = io.Copy(io.Discard, conn); close(closed) }()
	var headers []byte
	for _, f := range [][2]string{
		{":method", "POST"}, {":scheme", "https"}, {":path", method}, {":authority", hizov1.ServerName},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {hizov1.MetaAuthorization, "Bearer " + token},
	} {
		// HPACK literal without indexing; both lengths are below 127
		headers = append(append(headers, 0, byte(len(f[0]))), f[0]...)
		headers = append(append(headers, byte(len(f[1]))), f[1]...)
	}
	out := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frame := func(kind, flags byte, stream uint32, payload []byte) {
		out = binary.BigEndian.AppendUint32(out, uint32(len(payload))<<8|uint32(kind))
		out = append(binary.BigEndian.AppendUint32(append(out, flags), stream), payload...)
	}
	frame(4, 0, 0, []byte{0, 4, 0, 0, 0, 0}) // SETTINGS_INITIAL_WINDOW_SIZE
	for i := range n {
		stream := uint32(2*i + 1)
		frame(1, 4, stream, headers) // HEADERS, END_HEADERS
		frame(0, flags, stream, data)
	}
	if _, err := conn.Write(out); err != nil {
		t.Fatal(err)
	}
	return closed
}

// A client can't use more than its share of a node's memory for incoming messages, so other clients
// are still served.
func TestHalfMessages_Slow(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Incoming: 16 << 20, Streams: 1000, RequestReadTimeout: time.Hour}))
	ctx := t.Context()
	c.Vault("ml")
	bob := c.User("bob")
	announce(t, c, bob.Token, hizov1.SecretService_Put_FullMethodName, 1<<20, 100)
	server := c.Server(c.Leader().ID)
	c.Await("a count of what was rejected", func() bool {
		return counted(t, c, "user/bob", "authenticate", fsm.Failed) >= 90
	})
	if held := server.Hooks().Incoming(); held > 4<<20 {
		t.Errorf("one principal holds %d bytes of 16 MiB", held)
	}
	if _, err := c.Engineer.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "ml", Path: "db", Fields: map[string][]byte{"f": make([]byte, 500<<10)},
	}); err != nil {
		t.Errorf("a large value of somebody else: %v", err)
	}
	// Only methods that carry secret values accept large messages.
	conn := dial(t, c, c.Leader().ID)
	err := conn.Invoke(bearer(ctx, c.Engineer.Token), hizov1.AuthService_WhoAmI_FullMethodName, make([]byte, 100<<10),
		new([]byte), grpc.ForceCodec(rawCodec{}))
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("100 KiB to a method without values: %v", err)
	}
}

// The first few failed logins get individual audit records, and the rest are aggregated. The audit
// log limits the length of any text that comes from unauthenticated clients.
func TestFailedLoginsAreCounted(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{}))
	ctx, store := t.Context(), c.Leader().Store()
	before := store.AuditSize()
	attempts := hizov1.NewAuthServiceClient(dial(t, c, c.Leader().ID, fromAddr("127.0.1.1")))
	long := strings.Repeat("x", 600)
	forged := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"ES256","kid":"k"}`)) + "." +
		base64.RawURLEncoding.EncodeToString([]byte(`{"iss":"https://`+long+`","sub":"`+long+`","exp":4102444800}`)) +
		"." +
		base64.RawURLEncoding.EncodeToString(make([]byte, 64))
	for range 300 {
		req := &hizov1.LoginTokenRequest{Token: forged, ClientKey: apitest.ClientKey()}
		if _, err := attempts.LoginToken(bearer(ctx, ""), req); reasonOf(err) != hizov1.ReasonUnauthenticated {
			t.Fatal(err)
		}
	}
	c.Await("all attempts on record", func() bool { return counted(t, c, "anonymous", "login", fsm.Failed) == 300 })
	records, size := 0, 0
	for rec, err := range store.AuditRecords(before, store.AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if rec.Principal == "anonymous" {
			records, size = records+1, size+len(rec.Private)
		}
	}
	if records > 40 || size > records*400 {
		t.Errorf("300 attempts are %d records with %d bytes of encrypted parts", records, size)
	}
	found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Principal: "anonymous", Action: "login"})
	if err != nil {
		t.Fatal(err)
	}
	first := found.GetRecords()[len(found.GetRecords())-1]
	if first.GetClientAddress() != "127.0.1.1" ||
		first.GetClaims()["unverified.sub"] != fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(long))) {
		t.Errorf("the first attempt: %v", first)
	}
}

// A login is audited even if the client disconnects while its password is being verified.
func TestDisconnectedLoginsAreAudited_Slow(t *testing.T) {
	t.Parallel()
	opts := alone(api.Limits{})
	opts.Passwords = auth.Params{Memory: 64 << 10, Time: 16, Threads: 1} // hashing takes more than half a second
	c := apitest.Start(t, opts)
	conn := dial(t, c, c.Leader().ID)
	hurried := func(call func(ctx context.Context) error) {
		ctx, cancel := context.WithTimeout(bearer(t.Context(), c.Engineer.Token), 200*time.Millisecond)
		defer cancel()
		if err := call(ctx); status.Code(err) != codes.DeadlineExceeded && status.Code(err) != codes.ResourceExhausted {
			t.Errorf("a client in a hurry got a response: %v", err)
		}
	}
	c.Await("failed logins on record", func() bool {
		hurried(func(ctx context.Context) error {
			_, err := hizov1.NewAuthServiceClient(conn).Login(ctx, &hizov1.LoginRequest{
				User: "alice", Password: []byte("a wrong password"),
			})
			return err
		})
		return counted(t, c, "anonymous", "login", fsm.Failed) >= 3
	})
	// A correct password guess must be audited even though the client disconnects, because the
	// client can tell from the timing that its guess was correct.
	c.Await("the right guess on record", func() bool {
		hurried(func(ctx context.Context) error {
			_, err := hizov1.NewIdentityServiceClient(conn).SetPassword(ctx, &hizov1.SetPasswordRequest{
				Name: "alice", Password: []byte("another long password"), Current: []byte(apitest.Password),
			})
			return err
		})
		return counted(t, c, "user/alice", "password.set", fsm.Failed)+counted(t, c, "user/alice", "password.set",
			fsm.Allowed) > 0
	})
}

// A call may arrive with an expired deadline while the node is at its limit of concurrent calls.
// The node must reject it like any other call that exceeds the limit.
func TestRejectionOfACallWithoutTime(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Health: 8}))
	ctx, leader := t.Context(), c.Leader().ID
	conn := dial(t, c, leader, fromAddr("127.0.3.1"))
	for range 20 {
		if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true},
			grpc_health_v1.Health_Check_FullMethodName); err != nil {
			t.Fatal(err)
		}
	}
	silent(t, conn, 1)
	plain := &http.Client{Transport: &http.Transport{
		// this test is not about the node's certificate
		ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.3.1")}}).DialContext,
	}}
	defer plain.CloseIdleConnections()
	for range 3 {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost,
			"https://"+c.Addr(leader)+grpc_health_v1.Health_Check_FullMethodName, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}, "Grpc-Timeout": {"0n"}}
		resp, err := plain.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.Header.Get("Grpc-Status") == "0" {
			t.Error("the call was answered")
		}
	}
	c.Login("alice")
}

func TestRunningCeremonyIsNotPushedOut(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Ceremonies: 8}))
	server := c.Server(c.Leader().ID)
	unseal, err := server.Hooks().Begin(t.Context(), net.IPv4(192, 0, 2, 1),
		hizov1.ClusterService_Unseal_FullMethodName, true)
	if err != nil {
		t.Fatal(err)
	}
	for i := range byte(100) {
		if _, err := server.Hooks().Begin(t.Context(), net.IPv4(10, 0, 0, i),
			hizov1.ClusterService_Unseal_FullMethodName, false); err != nil {
			t.Fatal(err)
		}
	}
	if err := context.Cause(unseal); err != nil {
		t.Errorf("silent calls canceled the call of a key holder: %v", err)
	}
}

func TestExpiredTokenMakesNoNetworkKnown(t *testing.T) {
	t.Parallel()
	opts := alone(api.Limits{})
	opts.Clock = &clustertest.Clock{}
	c := apitest.Start(t, opts)
	ctx, leader := t.Context(), c.Leader().ID
	home := hizov1.NewAuthServiceClient(dial(t, c, leader))
	login, err := home.Login(ctx, &hizov1.LoginRequest{
		User: "alice", Password: []byte(apitest.Password), TtlSeconds: 60,
	})
	if err != nil {
		t.Fatal(err)
	}
	opts.Clock.Advance(61 * time.Second)
	c.Await("the end of the token", func() bool {
		_, err := home.WhoAmI(bearer(ctx, login.GetToken()), &hizov1.WhoAmIRequest{})
		return reasonOf(err) == hizov1.ReasonUnauthenticated
	})
	elsewhere := hizov1.NewAuthServiceClient(dial(t, c, leader, fromAddr("127.0.1.1")))
	for _, token := range []string{login.GetToken(), c.Engineer.Token} {
		_, err := elsewhere.WhoAmI(bearer(ctx, token), &hizov1.WhoAmIRequest{})
		if known := c.Server(leader).Hooks().IsKnownNetwork("127.0.1.1"); known != (token == c.Engineer.Token) {
			t.Errorf("known: %t, after a call that ended with %v", known, err)
		}
	}
}

// lineCount counts the lines of a log.
type lineCount struct{ atomic.Int64 }

func (l *lineCount) Write(p []byte) (int, error) { l.Add(1); return len(p), nil }

func TestUnauthenticatedClientsWriteFewLogLines(t *testing.T) {
	t.Parallel()
	var lines lineCount
	opts := alone(api.Limits{})
	opts.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
	c := apitest.Start(t, opts)
	conn := dial(t, c, c.Leader().ID, fromAddr("127.0.1.1"))
	for what, call := range map[string]func() error{
		"wrong shares": func() error {
			_, err := hizov1.NewClusterServiceClient(conn).Unseal(t.Context(), &hizov1.UnsealRequest{Share: "x"})
			return err
		},
		"streams without a message": func() error {
			s, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true},
				hizov1.AuditService_Tail_FullMethodName)
			if err != nil {
				t.Fatal(err)
			}
			_ = s.CloseSend()
			return s.RecvMsg(new(hizov1.LoginResponse))
		},
	} {
		lines.Store(0)
		for range 50 {
			if call() == nil {
				t.Fatalf("%s are accepted", what)
			}
		}
		if n := lines.Load(); n > 25 {
			t.Errorf("50 %s are %d lines", what, n)
		}
	}
}
