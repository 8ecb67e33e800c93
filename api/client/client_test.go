package client_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

func newClient(t *testing.T, ca *authority, change func(*client.Config), nodes ...*node) *client.Client {
	t.Helper()
	cfg := client.Config{
		CA: ca.pem, Timeout: 10 * time.Second, BackoffBase: time.Millisecond, BackoffMax: 5 * time.Millisecond,
	}
	w := newNetwork()
	for _, n := range nodes {
		cfg.Addrs = append(cfg.Addrs, n.addr)
		if n.dial != nil {
			w.set(n.addr, n)
			cfg.Dial = w.dial
		}
	}
	if change != nil {
		change(&cfg)
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return c
}

// oneID checks that the nodes received n calls in total, all with the same UUIDv7 request ID.
func oneID(t *testing.T, n int, nodes ...*node) string {
	t.Helper()
	var all []string
	for _, node := range nodes {
		all = append(all, node.calls()...)
	}
	if len(all) != n {
		t.Fatalf("%d attempts arrived, want %d: %v", len(all), n, all)
	}
	for _, id := range all {
		if id != all[0] {
			t.Fatalf("two request ids for one call: %s and %s", all[0], id)
		}
	}
	if u, err := uuid.Parse(all[0]); err != nil || u.Version() != 7 {
		t.Fatalf("request id %q is no UUIDv7", all[0])
	}
	return all[0]
}

func TestFollowsAndRemembersTheLeader(t *testing.T) {
	ca := newAuthority(t)
	leader := newNode(t, ca, ok)
	follower := newNode(t, ca, func(context.Context, int) error { return notLeader(leader.addr) })
	c := newClient(t, ca, nil, follower) // the client learns the leader's address only from the follower's hint
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
		t.Fatal(err)
	}
	oneID(t, 2, follower, leader)
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
		t.Fatal(err)
	}
	if f, l := len(follower.calls()), len(leader.calls()); f != 1 || l != 2 {
		t.Errorf("follower asked %d times and leader %d times, want 1 and 2", f, l)
	}
	if ids := leader.calls(); ids[0] == ids[1] {
		t.Error("two calls shared one request id")
	}
}

func TestRetriesUnderOneRequestID(t *testing.T) {
	unavailable := status.Error(codes.Unavailable, "connection lost")
	for name, first := range map[string]error{
		"unavailable":     unavailable,
		"unknown outcome": rejection(codes.Unknown, hizov1.ReasonUnknownOutcome, nil),
		"superseded":      rejection(codes.Unavailable, hizov1.ReasonSuperseded, nil),
		"clock skew":      rejection(codes.Unavailable, hizov1.ReasonClockSkew, nil),
		"overloaded":      rejection(codes.ResourceExhausted, hizov1.ReasonOverloaded, nil),
		"shutting down":   rejection(codes.Unavailable, hizov1.ReasonShutdown, nil),
		"no leader known": notLeader(""),
		"nonsense hint":   notLeader("nowhere"),
		"hint to itself":  nil, // this case is filled in below
		"rate, short wait": rejection(codes.ResourceExhausted, hizov1.ReasonRateLimited,
			map[string]string{hizov1.InfoRetryAfter: "2"}),
	} {
		t.Run(name, func(t *testing.T) {
			ca := newAuthority(t)
			var n *node
			n = newNode(t, ca, func(_ context.Context, attempt int) error {
				if attempt > 3 {
					return nil
				}
				if first == nil {
					return notLeader(n.addr)
				}
				return first
			})
			c := newClient(t, ca, nil, n)
			put, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{})
			if err != nil || put.GetVersion() != 7 {
				t.Fatalf("put: %v, %v", put, err)
			}
			oneID(t, 4, n)
		})
	}
}

func TestFinalErrorsAreNotRetried(t *testing.T) {
	for reason, code := range map[string]codes.Code{
		hizov1.ReasonPermissionDenied: codes.PermissionDenied,
		hizov1.ReasonConflict:         codes.FailedPrecondition,
		hizov1.ReasonInvalid:          codes.InvalidArgument,
		hizov1.ReasonInternal:         codes.Internal,
		hizov1.ReasonUnauthenticated:  codes.Unauthenticated,
	} {
		ca := newAuthority(t)
		n := newNode(t, ca, func(context.Context, int) error {
			return rejection(code, reason, map[string]string{hizov1.InfoCurrentVersion: "3"})
		})
		c := newClient(t, ca, nil, n)
		_, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{})
		e, is := errors.AsType[*client.Error](err)
		if !is || e.Reason != reason || e.Code != code || e.Message != "because" ||
			e.Metadata[hizov1.InfoCurrentVersion] != "3" || e.Node != n.addr {
			t.Errorf("%s: got %#v", reason, err)
		}
		if !client.IsReason(err, reason) || status.Code(err) != code {
			t.Errorf("%s: not recognized: %v", reason, err)
		}
		oneID(t, 1, n)
	}
}

func TestLongRateLimitIsToldAtOnce(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, func(context.Context, int) error {
		return rejection(codes.ResourceExhausted, hizov1.ReasonRateLimited,
			map[string]string{hizov1.InfoRetryAfter: "60000"})
	})
	c := newClient(t, ca, nil, n)
	_, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{})
	if !client.IsReason(err, hizov1.ReasonRateLimited) {
		t.Errorf("got %v", err)
	}
	oneID(t, 1, n)
}

// If a node dies after it has received a request, the outcome is unknown. The client retries at the
// next node with the same request ID, so that the node can recognize the retry.
func TestFailsOverWhenANodeDiesMidCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var dying *node
		dying = newVirtualNode(t, ca, func(ctx context.Context, _ int) error {
			go dying.server.Stop()
			<-ctx.Done()
			return ctx.Err()
		})
		heir := newVirtualNode(t, ca, ok)
		c := newClient(t, ca, nil, dying, heir)
		if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		oneID(t, 2, dying, heir)
	})
}

// A node whose port accepts connections but never completes the handshake must not use up the
// call's whole timeout.
func TestUnresponsivePortDoesNotUseUpTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		silent := &node{addr: "10.0.0.1:1", dial: func(context.Context) (net.Conn, error) {
			conn, _ := net.Pipe()
			return conn, nil
		}}
		other := newVirtualNode(t, ca, ok)
		c := newClient(t, ca, func(cfg *client.Config) { cfg.ConnectTimeout = 100 * time.Millisecond }, silent, other)
		if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		oneID(t, 1, other)
	})
}

func TestUnknownOutcomeIsTyped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, func(ctx context.Context, _ int) error { <-ctx.Done(); return ctx.Err() })
		c := newClient(t, ca, nil, n)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		begun := time.Now()
		_, err := c.Secrets().Put(ctx, &hizov1.PutRequest{})
		if took := time.Since(begun); took > 300*time.Millisecond {
			t.Errorf("the deadline of 300 ms was kept after %v", took)
		}
		u, is := errors.AsType[*client.UnknownOutcomeError](err)
		if !is {
			t.Fatalf("got %T: %v", err, err)
		}
		synctest.Wait()
		ids := n.calls()
		if u.RequestID != oneID(t, 1, n) || u.Method != hizov1.SecretService_Put_FullMethodName {
			t.Errorf("%+v after %d attempts", u, len(ids))
		}

		// A read that hits the deadline reports a timeout, not an unknown outcome.
		ctx, cancel = context.WithTimeout(t.Context(), 120*time.Millisecond)
		defer cancel()
		if _, err := c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); !client.IsReason(err, client.ReasonTimeout) ||
			!errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("read: got %T: %v", err, err)
		}
	})
}

// If the last node dies during a login or a lease request, the caller must see an outage. The
// outcome of a mutation is also unknown.
func TestInterruptedMutationIsAnOutage(t *testing.T) {
	for _, method := range []string{
		hizov1.LeaseService_Issue_FullMethodName, hizov1.SecretService_Start_FullMethodName,
		hizov1.AuthService_LoginWorkload_FullMethodName, hizov1.AuthService_Login_FullMethodName,
	} {
		synctest.Test(t, func(t *testing.T) {
			ca := newAuthority(t)
			var dying *node
			dying = newVirtualNode(t, ca, func(ctx context.Context, _ int) error {
				go dying.server.Stop()
				<-ctx.Done()
				return ctx.Err()
			})
			dying.set(func() { dying.anyMethod = true })
			c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = time.Second }, dying)
			err := c.Invoke(t.Context(), method, &hizov1.WhoAmIRequest{}, &hizov1.WhoAmIResponse{})
			_, unknown := errors.AsType[*client.UnknownOutcomeError](err)
			if unknown == hizov1.Repeatable(method) || !client.IsOutage(err) || client.IsDenial(err) {
				t.Errorf("%s: unknown %t, outage %t: %v", method, unknown, client.IsOutage(err), err)
			}
		})
	}
}

// If the response to a logout is lost, the retry is denied because the token is already revoked. So
// a denial after a lost response must be reported as an unknown outcome, not as a failure.
func TestDenialAfterAmbiguityIsUnknown(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt == 1 {
			return status.Error(codes.Unavailable, "connection lost")
		}
		return rejection(codes.Unauthenticated, hizov1.ReasonUnauthenticated, nil)
	})
	c := newClient(t, ca, nil, n)
	_, err := c.Auth().Logout(t.Context(), &hizov1.LogoutRequest{})
	if _, is := errors.AsType[*client.UnknownOutcomeError](err); !is ||
		!client.IsReason(err, hizov1.ReasonUnauthenticated) {
		t.Errorf("got %T: %v", err, err)
	}
	oneID(t, 2, n)
	// If a retry fails with a conflict, the mutation definitely was not applied. Had the first
	// attempt been applied, the state machine would have recognized the request ID as a duplicate
	// instead of reporting a conflict.
	n = newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt == 1 {
			return status.Error(codes.Unavailable, "connection lost")
		}
		return rejection(codes.FailedPrecondition, hizov1.ReasonConflict, nil)
	})
	c = newClient(t, ca, nil, n)
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); !client.IsReason(err, hizov1.ReasonConflict) {
		t.Errorf("got %T: %v", err, err)
	}
}

func TestCanceledMutationIsUnknown(t *testing.T) {
	ca := newAuthority(t)
	ctx, cancel := context.WithCancel(t.Context())
	n := newNode(t, ca, func(ctx context.Context, _ int) error { cancel(); <-ctx.Done(); return ctx.Err() })
	c := newClient(t, ca, nil, n)
	_, err := c.Secrets().Put(ctx, &hizov1.PutRequest{})
	if _, is := errors.AsType[*client.UnknownOutcomeError](err); !is {
		t.Errorf("got %T: %v", err, err)
	}
	// A call that is canceled before anything is sent has a known outcome.
	if _, err = c.Secrets().Put(ctx, &hizov1.PutRequest{}); !client.IsReason(err, client.ReasonTimeout) ||
		!errors.Is(err, context.Canceled) {
		t.Errorf("got %T: %v", err, err)
	}
	oneID(t, 1, n)
}

// Init returns the Shamir shares only once, so the client must not retry it.
func TestInitIsSentOnce(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, func(context.Context, int) error { return status.Error(codes.Unavailable, "lost") })
	c := newClient(t, ca, nil, n)
	_, err := c.Cluster().Init(t.Context(), &hizov1.InitRequest{})
	if _, is := errors.AsType[*client.UnknownOutcomeError](err); !is {
		t.Errorf("got %T: %v", err, err)
	}
	oneID(t, 1, n)
}

func TestUnreachable(t *testing.T) {
	ca := newAuthority(t)
	const closed = "127.0.0.1:1"
	c := newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs = []string{closed}
		cfg.Patience = 50 * time.Millisecond
	})
	_, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{})
	if !client.IsReason(err, client.ReasonUnreachable) {
		t.Errorf("a request that was never sent ended as %T: %v", err, err)
	}
}

func TestSealedEverywhereIsToldAtOnce(t *testing.T) {
	ca := newAuthority(t)
	sealed := func(context.Context, int) error {
		return rejection(codes.Unavailable, hizov1.ReasonSealed,
			map[string]string{hizov1.InfoSealedBy: hizov1.SealedByCommand})
	}
	a, b := newNode(t, ca, sealed), newNode(t, ca, sealed)
	c := newClient(t, ca, nil, a, b)
	_, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{})
	if !client.IsReason(err, hizov1.ReasonSealed) {
		t.Errorf("got %v", err)
	}
	oneID(t, 2, a, b)

	// The client keeps trying if one node is sealed while the other two elect a leader.
	elected := newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt < 4 {
			return notLeader("")
		}
		return nil
	})
	c = newClient(t, ca, nil, elected, newNode(t, ca, sealed))
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
		t.Errorf("gave up: %v", err)
	}
}

func TestNodesThatUnsealEachOtherAreWaitedFor(t *testing.T) {
	ca := newAuthority(t)
	cold := func(_ context.Context, attempt int) error {
		if attempt < 4 {
			return rejection(codes.Unavailable, hizov1.ReasonSealed, nil)
		}
		return nil
	}
	c := newClient(t, ca, nil, newNode(t, ca, cold), newNode(t, ca, cold))
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
		t.Errorf("gave up: %v", err)
	}
	never := func(context.Context, int) error { return rejection(codes.Unavailable, hizov1.ReasonSealed, nil) }
	c = newClient(t, ca, func(cfg *client.Config) { cfg.Patience = 50 * time.Millisecond }, newNode(t, ca, never))
	if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); !client.IsReason(err, hizov1.ReasonSealed) {
		t.Errorf("got %v", err)
	}
}

// After a restore, one node is sealed, and the others have no certificate from the CA yet.
func TestUnjoinedNodeDoesNotHideSealedNode(t *testing.T) {
	ca := newAuthority(t)
	unjoined := newNode(t, newAuthority(t), ok)
	sealed := newNode(t, ca, func(context.Context, int) error {
		return rejection(codes.Unavailable, hizov1.ReasonSealed,
			map[string]string{hizov1.InfoSealedBy: hizov1.SealedByCommand})
	})
	for _, nodes := range [][]*node{{sealed, unjoined}, {unjoined, sealed}} {
		_, err := newClient(t, ca, nil, nodes...).Secrets().Put(t.Context(), &hizov1.PutRequest{})
		if !client.IsReason(err, hizov1.ReasonSealed) {
			t.Errorf("got %v", err)
		}
	}
	cold := newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt < 4 {
			return rejection(codes.Unavailable, hizov1.ReasonSealed, nil)
		}
		return nil
	})
	if _, err := newClient(t, ca, nil, cold, unjoined).Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
		t.Errorf("did not wait for the node to unseal: %v", err)
	}
}

func TestSealedLeaderIsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		leader := newVirtualNode(t, ca, func(context.Context, int) error {
			return rejection(codes.Unavailable, hizov1.ReasonSealed, nil)
		})
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader(leader.addr) })
		c := newClient(t, ca, func(cfg *client.Config) { cfg.BackoffBase = 10000 * time.Hour }, leader, follower)
		// The client keeps retrying until the deadline, because a sealed leader may transfer
		// leadership to another node.
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if _, err := c.Secrets().Put(ctx, &hizov1.PutRequest{}); !client.IsReason(err, hizov1.ReasonSealed) {
			t.Errorf("got %v", err)
		}
	})
}

func TestNoLeaderUntilTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader("") })
		// The long backoff makes the deadline expire while the client waits to retry. If it expired
		// while a request was in flight, the client would report an unknown outcome instead of the
		// error that this test expects.
		c := newClient(t, ca, func(cfg *client.Config) { cfg.BackoffBase = 10000 * time.Hour }, n)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := c.Secrets().Put(ctx, &hizov1.PutRequest{})
		if !client.IsReason(err, hizov1.ReasonNotLeader) { // a definite failure, never an unknown outcome
			t.Errorf("got %T: %v", err, err)
		}
	})
}

func TestServersAreVerified(t *testing.T) {
	ca, other := newAuthority(t), newAuthority(t)
	good := newNode(t, ca, ok)
	for name, c := range map[string]*client.Client{
		"another CA":   newClient(t, other, nil, good),
		"another name": newClient(t, ca, nil, newNodeNamed(t, ca, "elsewhere.example", ok)),
		"another pin":  newClient(t, ca, func(cfg *client.Config) { cfg.CA, cfg.PinnedKey = nil, &[32]byte{1} }, good),
	} {
		_, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{})
		if e, is := errors.AsType[*client.Error](err); !is || e.Reason != client.ReasonUnreachable ||
			e.Metadata != nil {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if len(good.calls()) != 0 {
		t.Error("a request was sent to a node that was not verified")
	}
	pinned := newClient(t, ca, func(cfg *client.Config) { cfg.CA, cfg.PinnedKey = nil, &good.pin }, good)
	if _, err := pinned.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{}); err != nil {
		t.Errorf("pinned: %v", err)
	}
}

func TestTokensGoOnlyWhereTheyAreNeeded(t *testing.T) {
	ca := newAuthority(t)
	n := newNode(t, ca, ok)
	path := filepath.Join(t.TempDir(), "token")
	c := newClient(t, ca, func(cfg *client.Config) { cfg.Token = client.TokenFile(path) }, n)
	if _, err := c.Auth().Login(t.Context(), &hizov1.LoginRequest{}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{}); !errors.Is(err, client.ErrNoToken) {
		t.Errorf("got %v", err)
	}
	if err := os.WriteFile(path, []byte("hizo_abc\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Auth().Login(t.Context(), &hizov1.LoginRequest{}); err != nil {
		t.Fatal(err)
	}
	if len(n.tokens) != 1 || n.tokens[0] != "Bearer hizo_abc" {
		t.Errorf("tokens seen: %q", n.tokens)
	}
}

func TestStreamFailsOverUntilItsFirstResponse(t *testing.T) {
	ca := newAuthority(t)
	leader, follower := newNode(t, ca, ok), newNode(t, ca, ok)
	follower.stream = func(hizov1.AuditService_TailServer, int) error { return notLeader(leader.addr) }
	leader.stream = func(s hizov1.AuditService_TailServer, attempt int) error {
		if attempt == 1 {
			return status.Error(codes.Unavailable, "lost before the first record")
		}
		for i := range uint64(2) {
			if err := s.Send(&hizov1.AuditRecord{Sequence: i}); err != nil {
				return err
			}
		}
		return status.Error(codes.Unavailable, "lost after it")
	}
	c := newClient(t, ca, nil, follower)
	s, err := c.Audit().Tail(t.Context(), &hizov1.TailRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(2) {
		if r, err := s.Recv(); err != nil || r.GetSequence() != i {
			t.Fatalf("record %d: %v, %v", i, r, err)
		}
	}
	if _, err := s.Recv(); err == nil || errors.Is(err, io.EOF) || status.Code(err) != codes.Unavailable {
		t.Errorf("a broken stream ended with %v", err)
	}
	if len(follower.calls()) < 1 || len(leader.calls()) != 2 {
		t.Errorf("attempts: follower %d, leader %d", len(follower.calls()), len(leader.calls()))
	}
}

func TestNodeKeepsToItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		leader := newVirtualNode(t, ca, ok)
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader(leader.addr) })
		c := newClient(t, ca, func(cfg *client.Config) { cfg.BackoffBase = 10000 * time.Hour }, follower, leader)
		n, err := c.Node(follower.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if _, err := n.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); !client.IsReason(err, hizov1.ReasonNotLeader) {
			t.Errorf("got %v", err)
		}
		if len(leader.calls()) != 0 {
			t.Error("a client of one node followed a hint")
		}
	})
}

func TestNewRejectsBadConfiguration(t *testing.T) {
	ca := newAuthority(t)
	for name, cfg := range map[string]client.Config{
		"no address":      {CA: ca.pem},
		"no port":         {CA: ca.pem, Addrs: []string{"localhost"}},
		"nothing trusted": {Addrs: []string{"localhost:1"}},
		"CA without PEM":  {Addrs: []string{"localhost:1"}, CA: []byte("x")},
	} {
		if _, err := client.New(cfg); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
