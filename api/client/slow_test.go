package client_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

func defaultTimeout(cfg *client.Config) { cfg.Timeout = 0 }

// workFor returns a handler that needs the given time for every attempt.
func workFor(d time.Duration) func(context.Context, int) error {
	return func(ctx context.Context, _ int) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func TestNoMethodIsRestartedOnASlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		slow := newVirtualNode(t, ca, workFor(100*time.Second))
		c := newClient(t, ca, defaultTimeout, slow)
		calls := 0
		for file := range func(yield func(protoreflect.FileDescriptor) bool) {
			protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", yield)
		} {
			for i := range file.Services().Len() {
				service := file.Services().Get(i)
				for j := range service.Methods().Len() {
					m := service.Methods().Get(j)
					if m.IsStreamingServer() {
						continue
					}
					name := "/" + string(service.FullName()) + "/" + string(m.Name())
					slow.set(func() { slow.ids, slow.anyMethod = nil, true })
					if err := c.Invoke(t.Context(), name, new(emptypb.Empty), new(emptypb.Empty)); err != nil {
						t.Errorf("%s: %v", name, err)
					}
					oneID(t, 1, slow)
					calls++
				}
			}
		}
		if calls < 100 {
			t.Errorf("only %d methods were found", calls)
		}
	})
}

// If a call times out at a slow node, the error blames that node. It must not blame a leader
// election that ended long before.
func TestTimeoutNamesTheSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, func(ctx context.Context, attempt int) error {
			if attempt%2 == 1 {
				return notLeader("")
			}
			return workFor(time.Hour)(ctx, attempt)
		})
		for timeout, want := range map[time.Duration]string{0: "2m0s", 10 * time.Second: "10s"} {
			err := whoAmI(t, newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = timeout }, n))
			if !client.IsReason(err, client.ReasonTimeout) || strings.Contains(err.Error(), "leader") ||
				!strings.Contains(err.Error(), n.addr+" did not finish the request within "+want) {
				t.Errorf("timeout %v: %v", timeout, err)
			}
		}
	})
}

// The default timeout is extended only while a node is processing the call, not while the client is
// searching for a leader.
func TestSearchForALeaderIsNotExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		n := newVirtualNode(t, ca, func(context.Context, int) error {
			time.Sleep(time.Second) // virtual time
			return notLeader("")
		})
		began := time.Now()
		err := whoAmI(t, newClient(t, ca, defaultTimeout, n))
		if took := time.Since(began); !client.IsReason(err, hizov1.ReasonNotLeader) || took > 32*time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

// A follower redirects the call to the leader, but the call times out before the leader accepts the
// connection. The error must not claim that the cluster has no leader.
func TestSlowLeaderIsNotReportedAsMissing(t *testing.T) {
	for _, timeout := range []time.Duration{100 * time.Millisecond, time.Second, 4 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			ca := newAuthority(t)
			leader := newVirtualNode(t, ca, ok)
			leader.dial = func(ctx context.Context) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() }
			follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader(leader.addr) })
			c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = timeout }, follower, leader)
			if err := whoAmI(t, c); !client.IsReason(err, client.ReasonTimeout) {
				t.Errorf("after %v: %v", timeout, err)
			}
		})
	}
}

// deafConn stops receiving once `deaf` is set, like a connection to a machine that lost power.
type deafConn struct {
	net.Conn
	deaf *atomic.Bool
}

func (c deafConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.deaf.Load() {
			return n, err
		}
	}
}

func TestSilentNodeDoesNotUseUpTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var deaf atomic.Bool
		silent := newVirtualNode(t, ca, func(context.Context, int) error { deaf.Store(true); return nil })
		dial := silent.dial
		silent.dial = func(ctx context.Context) (net.Conn, error) {
			conn, err := dial(ctx)
			return deafConn{conn, &deaf}, err
		}
		other := newVirtualNode(t, ca, ok)
		c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = client.DefaultTimeout }, silent, other)
		if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		oneID(t, 2, silent, other)
	})
}

// A job that makes only one call sends it over HTTP/1.1. The client keeps waiting as long as the
// node sends interim (1xx) responses, and retries if the node sends nothing.
func TestJobStartTellsASlowNodeFromASilentOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		f := &far{name: "192.0.2.2:1", trip: time.Millisecond, conns: make(chan net.Conn), done: make(chan struct{})}
		t.Cleanup(f.links.Wait)
		var attempts atomic.Int64
		server := &http.Server{
			ReadHeaderTimeout: time.Minute,
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				alive := attempts.Add(1) > 1
				for range 30 {
					if time.Sleep(2 * time.Second); alive { // virtual time
						w.WriteHeader(http.StatusContinue)
					}
				}
			}),
		}
		config := &tls.Config{Certificates: []tls.Certificate{ca.issue(t, hizov1.ServerName, "n1")}}
		go func() {
			if err := server.Serve(tls.NewListener(f, config)); !errors.Is(err, http.ErrServerClosed) {
				t.Error(err)
			}
		}()
		defer server.Close()
		c := newClient(t, ca, defaultTimeout, &node{addr: f.name, dial: f.dial})
		if _, err := c.Secrets().Start(t.Context(), &hizov1.StartRequest{}); err != nil || attempts.Load() != 2 {
			t.Errorf("after %d attempts: %v", attempts.Load(), err)
		}
	})
}

// A watch leaves a node that fails its health check only if another node passes it.
func TestWatchLeavesOnlyANodeThatIsSlowerThanAnother(t *testing.T) {
	for name, tt := range map[string]struct {
		checks   []time.Duration // how long each node takes for a health check
		attempts int
	}{
		"one slow node":        {[]time.Duration{3 * time.Second}, 1},
		"all nodes are slow":   {[]time.Duration{3 * time.Second, 3 * time.Second}, 1},
		"only watches wait":    {[]time.Duration{0, 0}, 1},
		"the first node hangs": {[]time.Duration{time.Minute, 0}, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca := newAuthority(t)
			var nodes []*node
			var attempts atomic.Int64
			var first atomic.Pointer[node] // gets checks[0]; the client chooses it at random
			for range tt.checks {
				n := newVirtualNode(t, ca, ok)
				n.watch = func(int) error {
					first.CompareAndSwap(nil, n)
					attempts.Add(1)
					time.Sleep(20 * time.Second) // virtual time
					return nil
				}
				n.health = func(string) bool {
					if first.Load() == n {
						time.Sleep(tt.checks[0])
					} else {
						time.Sleep(tt.checks[1])
					}
					return true
				}
				nodes = append(nodes, n)
			}
			c := newClient(t, ca, defaultTimeout, nodes...)
			for _, err := range c.Watch(t.Context(), client.WatchConfig{Prefixes: []string{"ml/"}}) {
				if err != nil || int(attempts.Load()) != tt.attempts {
					t.Errorf("%s: after %d attempts: %v", name, attempts.Load(), err)
				}
				break
			}
			time.Sleep(time.Minute) // let the handlers return
		})
	}
}

// A login that a call needs first, and the first message of a rotation, get as long as any call.
func TestStepsOfACallAreNotCutShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		slow := newVirtualNode(t, ca, workFor(50*time.Second))
		slow.anyMethod = true
		var c *client.Client
		c = newClient(t, ca, func(cfg *client.Config) {
			cfg.Timeout, cfg.Token = 0, func(ctx context.Context) (string, error) {
				_, err := c.Auth().Login(ctx, &hizov1.LoginRequest{})
				return "token", err
			}
		}, slow)
		if err := whoAmI(t, c); err != nil {
			t.Errorf("a call that logs in first: %v", err)
		}
		for _, err := range c.FollowRotation(client.WithToken(t.Context(), "token"), &hizov1.RotationRequest{}) {
			if err != nil {
				t.Errorf("following a rotation: %v", err)
			}
			break
		}
	})
}
