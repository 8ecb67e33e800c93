package client_test

import (
	"context"
	"errors"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// Concurrent calls that hang at the same node share one search for the new leader.
func TestManyCallsLeaveAHangingLeaderTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		const calls = 32
		var asked atomic.Int64
		next := newVirtualNode(t, ca, ok)
		next.health = func(service string) bool {
			asked.Add(1)
			time.Sleep(50 * time.Millisecond) // a slow probe, so that the other calls join the same search
			return service == hizov1.HealthLeader
		}
		hanging := newVirtualNode(t, ca, func(ctx context.Context, _ int) error { <-ctx.Done(); return ctx.Err() })
		c := newClient(t, ca, func(cfg *client.Config) {
			cfg.Timeout, cfg.SuspectAfter = time.Minute, 100*time.Millisecond
		}, hanging, next)
		var wg sync.WaitGroup
		for range calls {
			wg.Go(func() {
				if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if n := asked.Load(); n > calls/2 {
			t.Errorf("%d calls asked %d times who leads", calls, n)
		}
	})
}

// If gRPC can't encode a request, the call fails immediately. The client does not retry it, and
// does not mark any node as unhealthy.
func TestWhatCannotBeSentIsToldAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, ok)
		c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = time.Second }, n)
		_, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{Vault: "ml", Path: "caf\xe9"})
		if e, is := errors.AsType[*client.Error](err); !is || e.Code != codes.InvalidArgument ||
			!strings.Contains(e.Message, "UTF-8") {
			t.Errorf("got %T: %v", err, err)
		}
		s, err := c.Watches().Watch(t.Context(), &hizov1.WatchRequest{Cursor: "caf\xe9"})
		if err == nil {
			_, err = s.Recv()
		}
		if e, is := errors.AsType[*client.Error](err); !is || e.Code != codes.InvalidArgument {
			t.Errorf("a stream: got %T: %v", err, err)
		}
	})
}

// White space around a token, as from a file or the clipboard, is ignored.
func TestTokensAreTrimmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, ok)
		with := func(source client.TokenSource) error {
			return whoAmI(t, newClient(t, ca, func(cfg *client.Config) { cfg.Token, cfg.Timeout = source, time.Second }, n))
		}
		if err := with(client.Token(" hizo_abc\r\n")); err != nil || len(n.tokens) != 1 ||
			n.tokens[0] != "Bearer hizo_abc" {
			t.Errorf("%v; the node saw %q", err, n.tokens)
		}
		if err := with(client.Token("")); !errors.Is(err, client.ErrNoToken) {
			t.Errorf("an empty token: %v", err)
		}
		if err := with(client.Token("hizo_\nabc")); err == nil || strings.Contains(err.Error(), "abc") ||
			client.IsReason(err, client.ReasonTimeout) {
			t.Errorf("no token at all: %v", err)
		}
	})
}

// If the DNS server fails together with the leader, the client uses the known addresses of the
// other nodes without waiting for DNS.
func TestNameServerIsNotWaitedForWhileNodesRespond(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	leader := newNode(t, ca, ok)
	follower := newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt < 4 {
			return notLeader("")
		}
		return nil
	})
	w.name("n1.hizo.example", "10.0.0.1")
	w.name("n2.hizo.example", "10.0.0.2")
	w.set("10.0.0.1:1", leader)
	w.set("10.0.0.2:1", follower)
	var down atomic.Bool
	responded := make(chan struct{})
	c := newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs, cfg.Dial, cfg.Timeout = []string{"n1.hizo.example:1", "n2.hizo.example:1"}, w.dial, 10*time.Second
		cfg.BackoffBase = time.Second // long enough for another DNS lookup to become due
		cfg.BackoffMax = time.Second
		cfg.Resolve = func(ctx context.Context, host string) ([]string, error) {
			if down.Load() {
				<-responded
			}
			return w.resolve(ctx, host)
		}
	})
	if err := whoAmI(t, c); err != nil {
		t.Fatal(err)
	}
	down.Store(true)
	leader.server.Stop()
	err := whoAmI(t, c)
	close(responded)
	if err != nil {
		t.Error(err)
	}
}

// With a slow HSM, a TLS handshake can take longer than ConnectTimeout. The handshake must continue
// in the background while the call retries, so that a later retry can use the connection.
func TestConnectionsMayTakeLongerThanAttempts(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, ok)
	c := newClient(t, ca, func(cfg *client.Config) {
		cfg.ConnectTimeout = 50 * time.Millisecond
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-time.After(200 * time.Millisecond):
			}
			var d net.Dialer
			return d.DialContext(ctx, "tcp", addr)
		}
	}, n)
	if err := whoAmI(t, c); err != nil {
		t.Error(err)
	}
}

// A stream can still fail over to another node after it has been idle for longer than
// Config.Timeout.
func TestQuietStreamFailsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		dying, heir := newVirtualNode(t, ca, ok), newVirtualNode(t, ca, ok)
		dying.stream = func(s hizov1.AuditService_TailServer, _ int) error {
			select {
			case <-s.Context().Done():
				return s.Context().Err()
			case <-time.After(600 * time.Millisecond):
				return status.Error(codes.Unavailable, "lost before the first record")
			}
		}
		heir.stream = func(s hizov1.AuditService_TailServer, _ int) error {
			return s.Send(&hizov1.AuditRecord{Sequence: 5})
		}
		c := newClient(t, ca, func(cfg *client.Config) {
			cfg.Timeout, cfg.ConnectTimeout = 500*time.Millisecond, 300*time.Millisecond
		}, dying, heir)
		s, err := c.Audit().Tail(t.Context(), &hizov1.TailRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if r, err := s.Recv(); err != nil || r.GetSequence() != 5 {
			t.Errorf("got %v, %v", r, err)
		}
	})
}

// After a stream's first response, the client stops probing the other nodes.
func TestStreamThatRespondedIsLeftAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var asked atomic.Int64
		other := newVirtualNode(t, ca, ok)
		first := make(chan struct{})
		other.health = func(string) bool {
			if asked.Add(1) == 1 {
				close(first)
			}
			return false
		}
		leader := newVirtualNode(t, ca, ok)
		more := make(chan struct{})
		leader.stream = func(s hizov1.AuditService_TailServer, _ int) error {
			for i, wait := range []chan struct{}{first, more} {
				select {
				case <-wait:
				case <-s.Context().Done():
					return s.Context().Err()
				}
				if err := s.Send(&hizov1.AuditRecord{Sequence: uint64(i)}); err != nil {
					return err
				}
			}
			return nil
		}
		c := newClient(t, ca, func(cfg *client.Config) { cfg.SuspectAfter = 20 * time.Millisecond }, leader, other)
		s, err := c.Audit().Tail(t.Context(), &hizov1.TailRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Recv(); err != nil {
			t.Fatal(err)
		}
		before := asked.Load()
		time.Sleep(500 * time.Millisecond) // virtual time
		if n := asked.Load() - before; n > 2 {
			t.Errorf("another node was asked %d times more", n)
		}
		close(more)
		if _, err := s.Recv(); err != nil {
			t.Error(err)
		}
	})
}

// A node that shuts down completes its running calls, even while it rejects new connections.
func TestStoppingNodeCompletesRunningCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		begun, finish := make(chan struct{}), make(chan struct{})
		ending := newVirtualNode(t, ca, func(ctx context.Context, attempt int) error {
			if attempt > 1 {
				return nil
			}
			close(begun)
			select {
			case <-finish:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		heir := newVirtualNode(t, ca, ok)
		c := newClient(t, ca, nil, ending, heir)
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
				t.Error(err)
			}
		})
		<-begun
		wg.Go(ending.server.GracefulStop)
		for len(heir.calls()) == 0 { // repeat until the stopping node rejects new calls and the client fails over
			if err := whoAmI(t, c); err != nil {
				t.Error(err)
				break
			}
		}
		close(finish)
		wg.Wait()
		if ids := heir.calls(); len(ids) != 1 {
			t.Errorf("the next node saw %d calls, want the one that came later", len(ids))
		}
	})
}

// The error says why the leader is unreachable.
func TestWhyTheLeaderIsOutOfReach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, w := newAuthority(t), newNetwork()
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader("10.0.0.9:1") })
		w.set("10.0.0.1:1", follower)
		ask := func() string {
			c := w.client(t, ca, "10.0.0.1:1")
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			_, err := c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("a deadline ended the call, and the error does not say so: %v", err)
			}
			return err.Error()
		}
		// The leader advertises an address that the client cannot reach.
		if text := ask(); !strings.Contains(text, "10.0.0.9:1") || !strings.Contains(text, "connection refused") {
			t.Errorf("unreachable: %s", text)
		}
		// The leader's certificate belongs to another cluster.
		w.set("10.0.0.9:1", newVirtualNode(t, newAuthority(t), ok))
		if text := ask(); !strings.Contains(text, "10.0.0.9:1") || !strings.Contains(text, "certificate") {
			t.Errorf("not to be trusted: %s", text)
		}
	})
}

// If the caller cancels a call, the client does not mark the leader as unhealthy.
func TestCancelingIsNotTheLeadersFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		leader := newVirtualNode(t, ca, func(ctx context.Context, attempt int) error {
			if attempt != 2 {
				return nil
			}
			cancel()
			<-ctx.Done()
			return ctx.Err()
		})
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader(leader.addr) })
		c := newClient(t, ca, nil, follower, leader)
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		if n := len(follower.calls()); n != 1 {
			t.Errorf("the follower was asked %d times, want once", n)
		}
	})
}

// Long-lived watches do not use up a connection's stream limit and block other calls.
func TestManyWatchesLeaveRoom(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, ok)
	n.watch = func(int) error { return nil }
	c := newClient(t, ca, nil, n)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for i := range 150 {
		s, err := c.Watches().Watch(ctx, &hizov1.WatchRequest{})
		if err == nil {
			_, err = s.Recv()
		}
		if err != nil {
			t.Fatalf("watch %d: %v", i, err)
		}
	}
	if err := whoAmI(t, c); err != nil {
		t.Error(err)
	}
}

// Close cancels running calls, and leaves neither connections nor goroutines.
func TestCloseEndsEverything(t *testing.T) {
	ca := newAuthority(t)
	begun := make(chan struct{}, 2)
	hanging := newNode(t, ca, func(ctx context.Context, _ int) error {
		begun <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	})
	hanging.watch = func(int) error { return nil }
	c, err := client.New(client.Config{
		Addrs: []string{hanging.addr}, CA: ca.pem, SuspectAfter: time.Millisecond, ReturnEvery: time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{}); err == nil {
			t.Error("a call succeeded without a node")
		}
	})
	wg.Go(func() {
		var last error
		for _, err := range c.Watch(t.Context(), client.WatchConfig{Prefixes: []string{"ml/"}}) {
			if last = err; err == nil {
				begun <- struct{}{}
			}
		}
		if last == nil {
			t.Error("a watch ended without saying why")
		}
	})
	<-begun
	<-begun
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()
	stacks := make([]byte, 1<<20)
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
		text := string(stacks[:runtime.Stack(stacks, true)])
		if !strings.Contains(text, "hizo/api/client.") && !strings.Contains(text, "http2Client") {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("goroutines are left:\n%s", text)
		}
	}
}
