package api_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/sink"
)

// lateTimer is a context that has a deadline but is not canceled when it passes, as on a busy
// machine. A call with this context ends only when the node ends it.
type lateTimer struct {
	context.Context
	deadline time.Time
}

func (c lateTimer) Deadline() (time.Time, bool) { return c.deadline, true }

// The client and the node each have a timer for a call's deadline. The client must get
// DeadlineExceeded even if the node's timer fires first.
func TestDeadlineThatPassesAtTheNode(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, alone(api.Limits{}))
	health := grpc_health_v1.NewHealthClient(dial(t, c, c.Leader().ID))
	// At the deadline, grpc-go resets the stream while the handler returns its error. Make enough
	// calls for the handler to be first in some.
	var calls sync.WaitGroup
	for range 4 {
		calls.Go(func() {
			for range 25 {
				ctx := lateTimer{t.Context(), time.Now().Add(10 * time.Millisecond)}
				watch, err := health.Watch(ctx, &grpc_health_v1.HealthCheckRequest{})
				for err == nil {
					_, err = watch.Recv()
				}
				if status.Code(err) != codes.DeadlineExceeded {
					t.Errorf("got %v, want DeadlineExceeded", err)
				}
			}
		})
	}
	calls.Wait()
}

// A call that waits for another server until its deadline must not blame that server. Over HTTP,
// only the node enforces the deadline.
func TestDeadlineDoesNotBlameAServer(t *testing.T) {
	t.Parallel()
	opts := alone(api.Limits{})
	opts.Configure = func(c *api.Config) { c.Sinks = sink.New(sink.Config{Kinds: sink.Kinds()}) }
	c := apitest.Start(t, opts)
	silent := must(net.Listen("tcp", "127.0.0.1:0")) // accepts connections, and never responds
	defer silent.Close()
	w := web{t: t, c: c, token: c.Engineer.Token}
	w.post(hizov1.SinkService_TestSink_FullMethodName,
		fmt.Sprintf(`{"sink":{"name":"s","kind":"https","options":{"url":"https://%s"}}}`, silent.Addr()),
		"Connect-Timeout-Ms", "100").is(504, "code", "deadline_exceeded")
}
