package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

func TestUnauthenticatedConnectionsTimeOut(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{UnauthenticatedConnectionTimeout: 3 * time.Second}))
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	loggedIn := dial(t, c, c.Leader().ID)
	if _, err := hizov1.NewAuthServiceClient(loggedIn).WhoAmI(bearer(ctx, c.Engineer.Token),
		&hizov1.WhoAmIRequest{}); err != nil {
		t.Fatal(err)
	}
	watch, err := grpc_health_v1.NewHealthClient(dial(t, c, c.Leader().ID, fromAddr("127.0.1.1"))).Watch(ctx,
		&grpc_health_v1.HealthCheckRequest{})
	for err == nil {
		_, err = watch.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("the watch of an unauthenticated client: %v", err)
	}
	if state := loggedIn.GetState(); state != connectivity.Ready {
		t.Errorf("the older connection of a client with a login is %v", state)
	}
}

func TestUnreadResponsesAreBounded(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Incoming: 8 << 20, Streams: 1000}))
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	const endStream = 1
	bob, empty := c.User("bob").Token, make([]byte, 5)
	reader := dial(t, c, c.Leader().ID)
	for range 100 { // more calls than there are slots
		if _, err := grpc_health_v1.NewHealthClient(reader).Check(ctx,
			&grpc_health_v1.HealthCheckRequest{}); err != nil {
			t.Fatal(err)
		}
	}
	rawCalls(t, c, bob, hizov1.AuthService_WhoAmI_FullMethodName, empty, endStream, 10)
	for method, message := range map[string][]byte{
		grpc_health_v1.Health_Check_FullMethodName: empty,
		// an encoded list_services request
		reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName: {0, 0, 0, 0, 2, 7<<3 | 2, 0},
	} {
		select {
		case <-rawCalls(t, c, "", method, message, endStream, 100):
		case <-ctx.Done():
			t.Fatalf("%s: the node keeps 100 responses in 1 MiB", method)
		}
	}
	c.Await("the responses of a login to count", func() bool {
		return c.Server(c.Leader().ID).Hooks().Unread() >= 10*16<<10
	})
	c.Await("a count of what was rejected", func() bool {
		return counted(t, c, "anonymous", "authenticate", fsm.Failed) >= 2
	})
	if state := reader.GetState(); state != connectivity.Ready {
		t.Errorf("the connection of a client that reads is %v", state)
	}
}

func TestUnreadMessagesOfEndedStreamsCount(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{}))
	tail, err := proto.Marshal(&hizov1.TailRequest{Last: 1})
	if err != nil {
		t.Fatal(err)
	}
	const endStream = 1
	rawCalls(t, c, c.Engineer.Token, hizov1.AuditService_Tail_FullMethodName,
		append([]byte{0, 0, 0, 0, byte(len(tail))}, tail...), endStream, 10)
	c.Await("the messages to count", func() bool { return c.Server(c.Leader().ID).Hooks().Unread() >= 10*16<<10 })
}

func TestLargeUnauthenticatedResponsesAreCharged_Slow(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{}))
	talk, err := reflectionpb.NewServerReflectionClient(dial(t, c, c.Leader().ID,
		fromAddr("127.0.1.1"))).ServerReflectionInfo(t.Context())
	size := 0
	for err == nil && size < 40<<20 {
		_ = talk.Send(&reflectionpb.ServerReflectionRequest{ // Recv reports any error
			MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{
				FileContainingSymbol: "hizo.v1.AuthService",
			},
		})
		var response *reflectionpb.ServerReflectionResponse
		response, err = talk.Recv()
		for _, file := range response.GetFileDescriptorResponse().GetFileDescriptorProto() {
			size += len(file)
		}
	}
	if err == nil || size < 1<<20 {
		t.Errorf("an unauthenticated client got %d bytes: %v", size, err)
	}
}

// denialRecords returns the number of audit records for denied requests of the principal.
func denialRecords(t *testing.T, c *apitest.Cluster, principal string) (n int) {
	t.Helper()
	for _, rec := range auditLog(t, c, 0) {
		if rec.Principal == principal && rec.Decision == fsm.Denied {
			n++
		}
	}
	return n
}

func TestDenialsAreLimitedByTheirRecords(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{Rates: ratelimit.Config{
		Denials: limit.Rate{Every: time.Hour, Burst: 50},
	}}))
	ctx, secrets := bearer(t.Context(), c.User("bob").Token), hizov1.NewSecretServiceClient(dial(t, c, c.Leader().ID))
	req := &hizov1.InjectRequest{}
	for i := range 64 {
		req.Encrypted = append(req.Encrypted, &hizov1.InjectRequest_EncryptedVariable{Name: fmt.Sprintf("V%d", i)})
	}
	for range 20 {
		if _, err := secrets.Inject(ctx, req); err == nil {
			t.Fatal("a user has values injected")
		}
	}
	if n := denialRecords(t, c, "user/bob"); n < 64 || n >= 2*64 {
		t.Errorf("20 calls have left %d records", n)
	}
}
