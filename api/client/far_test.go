package client_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// far is a node behind a simulated link with its own round-trip time, in virtual time.
type far struct {
	*node
	name  string
	trip  time.Duration
	conns chan net.Conn
	done  chan struct{}
	links sync.WaitGroup
}

func (f *far) Accept() (net.Conn, error) {
	select {
	case c := <-f.conns:
		return c, nil
	case <-f.done:
		return nil, net.ErrClosed
	}
}

func (f *far) Close() error {
	close(f.done)
	return nil
}

func (f *far) Addr() net.Addr  { return f }
func (f *far) Network() string { return "far" }
func (f *far) String() string  { return f.name }

func newFar(
	t *testing.T, ca *authority, name string, trip time.Duration, respond func(context.Context, int) error,
) *far {
	f := &far{
		node: &node{respond: respond}, name: name, trip: trip, conns: make(chan net.Conn), done: make(chan struct{}),
	}
	t.Cleanup(f.links.Wait)
	f.serveOn(t, ca, hizov1.ServerName, f)
	return f
}

var virtualNodes atomic.Int64

// newVirtualNode starts a node for a test in a synctest bubble. Use it if the result depends on one
// of the client's timers, such as a short deadline or the delay before the client also dials the
// next node.
func newVirtualNode(t *testing.T, ca *authority, respond func(context.Context, int) error) *node {
	f := newFar(t, ca, fmt.Sprintf("192.0.2.1:%d", virtualNodes.Add(1)), 2*time.Millisecond, respond)
	f.node.dial = f.dial
	return f.node
}

// dial takes one round trip, as TCP does.
func (f *far) dial(ctx context.Context) (net.Conn, error) {
	select {
	case <-time.After(f.trip):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	client, near := net.Pipe()
	away, server := net.Pipe()
	f.links.Go(func() { carry(away, near, f.trip/2) })
	f.links.Go(func() { carry(near, away, f.trip/2) })
	select {
	case f.conns <- server:
		return client, nil
	case <-f.done:
		_, _ = client.Close(), server.Close()
		return nil, net.ErrClosed
	}
}

// carry copies bytes between two connections with a fixed delay, and no limit on the bytes in
// flight.
func carry(to, from net.Conn, delay time.Duration) {
	type packet struct {
		at   time.Time
		data []byte
	}
	way := make(chan packet, 1000)
	go func() {
		defer close(way)
		for {
			b := make([]byte, 16<<10)
			n, err := from.Read(b)
			if err != nil {
				return
			}
			way <- packet{time.Now().Add(delay), b[:n]}
		}
	}()
	for p := range way {
		time.Sleep(time.Until(p.at))
		if _, err := to.Write(p.data); err != nil {
			break
		}
	}
	_, _ = to.Close(), from.Close()
}

// A new client reaches a distant leader in the minimum number of round trips, even if other nodes
// are closer. It must not tell those nodes that the leader is unreachable, because they would then
// delay the call to wait for an election.
func TestFarLeaderIsWaitedFor(t *testing.T) {
	for name, tc := range map[string]struct {
		leader time.Duration
		others []time.Duration
	}{
		"as far as the others": {
			80 * time.Millisecond, []time.Duration{80 * time.Millisecond, 80 * time.Millisecond},
		},
		"others are farther": {
			80 * time.Millisecond, []time.Duration{150 * time.Millisecond, 150 * time.Millisecond},
		},
		"another one is near": {80 * time.Millisecond, []time.Duration{time.Millisecond, 150 * time.Millisecond}},
		"very far": {
			250 * time.Millisecond, []time.Duration{250 * time.Millisecond, 250 * time.Millisecond},
		},
		"very far, others are near": {250 * time.Millisecond, []time.Duration{time.Millisecond, time.Millisecond}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := newAuthority(t)
				nodes := map[string]*far{"leader:1": newFar(t, ca, "leader:1", tc.leader, ok)}
				addrs := []string{"leader:1"}
				for i, trip := range tc.others {
					name := string(rune('a'+i)) + ":1"
					nodes[name], addrs = newFar(t, ca, name, trip, func(context.Context, int) error {
						return notLeader("leader:1")
					}), append(addrs, name)
				}
				c := newClient(t, ca, func(cfg *client.Config) {
					cfg.Addrs = addrs
					cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) { return nodes[addr].dial(ctx) }
				})
				begun := time.Now()
				if err := whoAmI(t, c); err != nil {
					t.Fatal(err)
				}
				// One round trip each for TCP, for TLS, and for the call, and one for the settings
				// of HTTP/2.
				if took, want := time.Since(begun), 4*tc.leader+20*time.Millisecond; took > want {
					t.Errorf("the first call took %v, want %v", took, want)
				}
				for name, n := range nodes {
					if len(n.gone) > 0 {
						t.Errorf("%s was told that %v is gone", name, n.gone)
					}
				}
			})
		})
	}
}
