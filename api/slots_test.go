package api_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/transport/limit"
)

// openStream calls a method with an encoded request, and waits for the first response.
func openStream(ctx context.Context, conn *grpc.ClientConn, method string, request []byte) (grpc.ClientStream, error) {
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method,
		grpc.ForceCodec(rawCodec{}))
	if err != nil {
		return nil, err
	}
	_ = stream.SendMsg(request)                  // RecvMsg returns the error
	if !strings.Contains(method, "reflection") { // closing would end a reflection stream
		_ = stream.CloseSend()
	}
	return stream, stream.RecvMsg(new([]byte))
}

// Every registered streaming method is subject to the limit on open streams, regardless of
// protocol. The streams of the web UI are tested in package web.
func TestEveryStreamHoldsASlot(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{OpenStreams: 4})) // one for each principal
	conn, hooks := dial(t, c, c.Leader().ID), c.Server(c.Leader().ID).Hooks()
	ctx, w := bearer(t.Context(), c.Engineer.Token), web{t: t, c: c, token: c.Engineer.Token}
	tail, err := hizov1.NewAuditServiceClient(conn).Tail(ctx, &hizov1.TailRequest{Follow: true, Last: 1})
	if err == nil {
		_, err = tail.Recv()
	}
	if err != nil || len(hooks.Streams()) < 7 {
		t.Fatal(err, hooks.Streams())
	}
	for _, method := range hooks.Streams() {
		if strings.HasPrefix(method, "/hizo.") {
			if _, err := openStream(ctx, conn, method, nil); reasonOf(err) != hizov1.ReasonOverloaded {
				t.Errorf("%s: %v", method, err)
			}
			response := w.open("POST", method, strings.NewReader("\x00\x00\x00\x00\x02{}"),
				"Content-Type", "application/connect+json")
			body, _ := io.ReadAll(response.Body)
			if response.Body.Close(); !strings.Contains(string(body), "too many concurrent calls") {
				t.Errorf("%s over HTTP: %q", method, body)
			}
			continue
		}
		// Health checks and reflection are limited as unauthenticated calls, even if they carry a
		// token.
		var request []byte
		if strings.Contains(method, "reflection") {
			request = []byte{7<<3 | 2, 0} // list_services
		}
		open, cancel := context.WithCancel(ctx)
		if _, err := openStream(open, conn, method, request); err != nil || hooks.UnauthenticatedSlots() == 0 {
			t.Errorf("%s holds no slot: %v", method, err)
		}
		cancel()
		c.Await("a free slot", func() bool { return hooks.UnauthenticatedSlots() == 0 })
	}
	for _, path := range []string{"/watch/events", "/watch/poll"} {
		w.get(path+"?secret=ml/db").is(http.StatusTooManyRequests, reasonAt, hizov1.ReasonOverloaded)
	}
}

// If one principal has used up the limit for a kind of stream, its oldest stream is closed when
// another principal opens one.
func TestNoPrincipalLocksOthersOutOfStreams(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Watchers: 2, Tails: 2}))
	c.Vault("ml")
	conn, other := dial(t, c, c.Leader().ID), c.User("other", "SecurityEngineer", "Auditor")
	for method, request := range map[string]proto.Message{
		hizov1.WatchService_Watch_FullMethodName: secretFilter("db"),
		hizov1.AuditService_Tail_FullMethodName:  &hizov1.TailRequest{Follow: true, Last: 1},
	} {
		open := func(token string) (grpc.ClientStream, error) {
			wire, _ := proto.Marshal(request)
			return openStream(bearer(t.Context(), token), conn, method, wire)
		}
		oldest, err := open(c.Engineer.Token)
		if _, second := open(c.Engineer.Token); err != nil || second != nil {
			t.Fatal(method, err, second)
		}
		if _, err := open(c.Engineer.Token); reasonOf(err) != hizov1.ReasonOverloaded {
			t.Errorf("%s above the limit: %v", method, err)
		}
		if _, err := open(other.Token); err != nil {
			t.Fatalf("%s of another principal: %v", method, err)
		}
		for err == nil {
			err = oldest.RecvMsg(new([]byte))
		}
		if reasonOf(err) != hizov1.ReasonOverloaded {
			t.Errorf("the oldest %s ends with %v", method, err)
		}
	}
}

// Calls that contact another server (probes) share one concurrency limit, here one per principal.
// While a principal's sink test is running, its other probes are rejected.
func TestProbesShareTheirSlots(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{}, 2)
	opts := alone(api.Limits{Probes: 4})
	opts.Configure = func(c *api.Config) {
		c.Sinks = sink.New(sink.Config{Kinds: map[string]sink.Kind{"hangs": func(sink.Settings) (sink.Sender, error) {
			return labSender(func(ctx context.Context, _ sink.Batch) error {
				entered <- struct{}{}
				<-ctx.Done()
				return ctx.Err()
			}), nil
		}}})
	}
	c := apitest.Start(t, opts)
	conn, both := dial(t, c, c.Leader().ID), c.User("both", "Auditor", "SecurityEngineer")
	testSink := func() error {
		return errorOf(hizov1.NewSinkServiceClient(conn).TestSink(bearer(t.Context(), both.Token),
			&hizov1.TestSinkRequest{Sink: &hizov1.Sink{Name: "s", Kind: "hangs"}}))
	}
	failed := make(chan error, 1)
	go func() { failed <- testSink() }()
	select {
	case <-entered:
	case err := <-failed:
		t.Fatal(err)
	}
	for name, err := range map[string]error{
		"sink": testSink(),
		"SSO": errorOf(hizov1.NewSSOServiceClient(conn).PutProvider(bearer(t.Context(), both.Token),
			&hizov1.PutProviderRequest{Provider: &hizov1.SSOProvider{Url: "https://127.0.0.1", ClientId: "hizo"}})),
	} {
		if reasonOf(err) != hizov1.ReasonOverloaded {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A request with a repeated request ID is not charged to the rate limit on password guesses, so it
// must not hash a password. The test detects hashing by its memory use, and therefore does not run
// in parallel.
func TestRepeatedRequestIDHashesNoPassword(t *testing.T) {
	const hashKiB = 8 << 10
	opts := alone(api.Limits{})
	opts.Passwords = auth.Params{Memory: hashKiB, Time: 1, Threads: 1}
	c := apitest.Start(t, opts)
	ctx := bearer(t.Context(), c.User("bob").Token)
	identities := hizov1.NewIdentityServiceClient(dial(t, c, c.Leader().ID))
	change := func(current, next string) error {
		return errorOf(identities.SetPassword(ctx,
			&hizov1.SetPasswordRequest{Name: "bob", Current: []byte(current), Password: []byte(next)}))
	}
	if err := change(apitest.Password, "the second password"); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	const rounds = 8
	for i := range rounds {
		if err := change(apitest.Password, "the second password"); err != nil {
			t.Errorf("a retry: %v", err)
		}
		if change("a guess", fmt.Sprint("yet another password ", i)) == nil {
			t.Error("another request with the same ID succeeds")
		}
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) >> 10; got >= rounds*hashKiB {
		t.Errorf("the repeated requests allocated %d KiB, as if they had computed hashes", got)
	}
}

// Allowed and denied calls share one budget of audit records.
func TestUnprivilegedPrincipalCannotFillTheLog(t *testing.T) {
	t.Parallel()
	const burst = 3
	c := apitest.Start(t, alone(api.Limits{Rates: ratelimit.Config{
		Unprivileged: limit.Rate{Every: time.Hour, Burst: burst},
	}}))
	c.Vault("ml")
	c.Put("ml", "db", "f", "x")
	conn := dial(t, c, c.Leader().ID)
	whoami := func(token string) error {
		return errorOf(hizov1.NewAuthServiceClient(conn).WhoAmI(bearer(t.Context(), token), &hizov1.WhoAmIRequest{}))
	}
	reveal := func(token string) error {
		return errorOf(hizov1.NewSecretServiceClient(conn).Reveal(bearer(t.Context(), token),
			&hizov1.RevealRequest{Vault: "ml", Path: "db"}))
	}
	bob, operator := c.User("bob"), c.User("olga", "Operator")
	train := c.Workload("ml/train", fmt.Sprintf(mayInject, "train", "db"))
	if _, _, err := opened(t, train.Client, secretFilter("db")); err != nil { // uses a permission
		t.Fatal(err)
	}
	for i := range 2 * burst {
		if err := whoami(bob.Token); i >= burst && reasonOf(err) != hizov1.ReasonRateLimited {
			t.Errorf("round %d without a role: %v", i, err)
		}
		if err := reveal(bob.Token); reasonOf(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("round %d without a role: %v", i, err)
		}
		if err := errors.Join(whoami(operator.Token), whoami(train.Token)); err != nil {
			t.Errorf("round %d with a role or a permission: %v", i, err)
		}
	}
	if n := deniedOneByOne(t, c, "user/bob"); n >= burst {
		t.Errorf("%d denials have their own records", n)
	}
}
