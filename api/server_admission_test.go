package api_test

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
)

// A request full of empty list elements grows 45-fold when decoded. Every transport must reject it
// before decoding.
func TestRequestsOfManyElementsAreNotDecoded(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{}))
	conn, bob := dial(t, c, c.Leader().ID), c.User("bob")
	const inject = hizov1.SecretService_Inject_FullMethodName
	wire := bytes.Repeat([]byte{0x0a, 0}, 500_000)
	for _, tt := range []struct {
		token, reason string
		status        int
	}{
		{"", hizov1.ReasonUnauthenticated, http.StatusUnauthorized},
		{bob.Token, hizov1.ReasonTooLarge, http.StatusBadRequest},
	} {
		err := conn.Invoke(bearer(t.Context(), tt.token), inject, wire, new([]byte), grpc.ForceCodec(rawCodec{}))
		if reasonOf(err) != tt.reason {
			t.Errorf("gRPC: %v, want %s", err, tt.reason)
		}
		w := web{t: t, c: c, token: tt.token}
		w.post(inject, `{"refs":[`+strings.Repeat("{},", 300_000)+`{}]}`).is(tt.status, reasonAt, tt.reason)
		w.post(inject, string(wire), "Content-Type", "application/proto").is(tt.status, reasonAt, tt.reason)
	}
	var headers []string
	for i := range 200 {
		headers = append(headers, fmt.Sprint("X-", i), "a")
	}
	w := web{t: t, c: c, token: bob.Token}
	w.post(hizov1.AuthService_WhoAmI_FullMethodName, "{}", headers...).is(http.StatusBadRequest, reasonAt,
		hizov1.ReasonTooLarge)
	w.get("/watch/poll?"+strings.Repeat("a&", 5000)).is(http.StatusBadRequest, reasonAt, hizov1.ReasonTooLarge)
	c.Await("the memory to be released", func() bool { return c.Server(c.Leader().ID).Hooks().Incoming() == 0 })
}

// All streams of a principal count against one limit, regardless of method, and free their slots
// when they close.
func TestStreamsOfAPrincipalAreBounded(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{OpenStreams: 8}))
	conn := dial(t, c, c.Leader().ID)
	tail := func(ctx context.Context, token string) error {
		stream, err := hizov1.NewAuditServiceClient(conn).Tail(bearer(ctx, token),
			&hizov1.TailRequest{Follow: true, Last: 1})
		if err == nil {
			_, err = stream.Recv()
		}
		return err
	}
	ctx, closeAll := context.WithCancel(t.Context())
	defer closeAll()
	for range 2 {
		if err := tail(ctx, c.Engineer.Token); err != nil {
			t.Fatal(err)
		}
	}
	if err := tail(ctx, c.Engineer.Token); reasonOf(err) != hizov1.ReasonOverloaded {
		t.Errorf("a third stream: %v", err)
	}
	web{t: t, c: c, token: c.Engineer.Token}.get("/watch/poll?secret=ml/db").is(http.StatusTooManyRequests, reasonAt,
		hizov1.ReasonOverloaded)
	web{t: t, c: c, token: c.Engineer.Token}.post(hizov1.RotationService_Get_FullMethodName,
		`{"vault":"ml","path":"db","after":"1"}`).
		is(http.StatusTooManyRequests, reasonAt, hizov1.ReasonOverloaded)
	if err := tail(ctx, c.User("audrey", "Auditor").Token); err != nil {
		t.Errorf("a stream of another principal: %v", err)
	}
	closeAll()
	c.Await("a free slot", func() bool { return tail(t.Context(), c.Engineer.Token) == nil })
}
