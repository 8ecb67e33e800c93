package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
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

// network is a fake network that routes made-up addresses to nodes, or drops their packets.
type network struct {
	mu     sync.Mutex
	nodes  map[string]*node // nodes by address; a nil node drops packets, like a powered-off machine
	dialed map[string]int
	names  map[string][]string
}

func newNetwork() *network {
	return &network{nodes: map[string]*node{}, dialed: map[string]int{}, names: map[string][]string{}}
}

func (w *network) set(addr string, n *node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[addr] = n
}

func (w *network) name(host string, addrs ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.names[host] = addrs
}

func (w *network) dials(addr string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.dialed[addr]
}

func (w *network) dial(ctx context.Context, addr string) (net.Conn, error) {
	w.mu.Lock()
	w.dialed[addr]++
	n, known := w.nodes[addr]
	w.mu.Unlock()
	switch {
	case !known:
		return nil, errors.New("connection refused")
	case n == nil:
		<-ctx.Done()
		return nil, ctx.Err()
	case n.dial != nil:
		return n.dial(ctx)
	}
	var d net.Dialer
	return d.DialContext(ctx, "tcp", n.addr)
}

func (w *network) resolve(_ context.Context, host string) ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if addrs := w.names[host]; len(addrs) > 0 {
		return slices.Clone(addrs), nil
	}
	return nil, errors.New("no such host")
}

func (w *network) client(t *testing.T, ca *authority, addrs ...string) *client.Client {
	t.Helper()
	return newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs, cfg.Dial, cfg.Resolve, cfg.Timeout = addrs, w.dial, w.resolve, time.Minute
	})
}

func whoAmI(t *testing.T, c *client.Client) error {
	t.Helper()
	_, err := c.Auth().WhoAmI(t.Context(), &hizov1.WhoAmIRequest{})
	return err
}

// One DNS name can stand for the whole cluster, with one address per node.
func TestNameOfSeveralNodes(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	leader := newNode(t, ca, ok)
	follower := newNode(t, ca, func(context.Context, int) error { return notLeader("") })
	w.name("hizo.example", "10.0.0.1", "10.0.0.2", "10.0.0.3")
	w.set("10.0.0.1:7902", follower)
	w.set("10.0.0.3:7902", leader) // 10.0.0.2 rejects connections
	c := w.client(t, ca, "hizo.example:7902")
	for range 3 {
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
	}
	if len(leader.calls()) != 3 {
		t.Errorf("the leader saw %d calls", len(leader.calls()))
	}
}

// If all nodes have moved to new addresses, the client resolves the name again before it gives up.
func TestNameIsLookedUpAgain(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	n := newNode(t, ca, ok)
	w.name("hizo.example", "10.0.0.1")
	w.set("10.0.0.1:7902", n)
	c := w.client(t, ca, "hizo.example:7902")
	if err := whoAmI(t, c); err != nil {
		t.Fatal(err)
	}
	moved := newNode(t, ca, ok)
	w.name("hizo.example", "10.0.9.1")
	w.set("10.0.9.1:7902", moved)
	n.server.Stop() // the old address now rejects connections
	if err := whoAmI(t, c); err != nil {
		t.Fatal(err)
	}
	if len(moved.calls()) != 1 {
		t.Errorf("the new address saw %d calls", len(moved.calls()))
	}
	// The error names a host that can't be resolved.
	lost := newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs, cfg.Resolve, cfg.Patience = []string{"nowhere.invalid:7902"}, w.resolve, 50*time.Millisecond
	})
	if err := whoAmI(t, lost); !client.IsReason(err, client.ReasonUnreachable) {
		t.Errorf("got %v", err)
	}
}

// The client follows a leader hint with a DNS name that is not in its configuration.
func TestHintByName(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	leader := newNode(t, ca, ok)
	follower := newNode(t, ca, func(context.Context, int) error { return notLeader("n2.hizo.example:7902") })
	w.name("n2.hizo.example", "10.0.0.2")
	w.set("10.0.0.1:7902", follower)
	w.set("10.0.0.2:7902", leader)
	c := w.client(t, ca, "10.0.0.1:7902")
	for range 2 {
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
	}
	if len(follower.calls()) != 1 || len(leader.calls()) != 2 {
		t.Errorf("follower %d, leader %d calls", len(follower.calls()), len(leader.calls()))
	}
}

// Powered-off machines drop connection attempts silently. The client dials the next address in
// parallel, long before ConnectTimeout. The next call tries the unreachable machines last.
func TestUnreachableMachinesAreNotWaitedFor(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	w.set("10.0.0.1:1", nil)
	w.set("10.0.0.2:1", nil)
	w.set("10.0.0.3:1", newNode(t, ca, ok))
	c := newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs = []string{"10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"}
		cfg.Dial, cfg.Timeout, cfg.ConnectTimeout = w.dial, 30*time.Second, 30*time.Second
	})
	for range 3 {
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
	}
	if n := w.dials("10.0.0.3:1"); n != 1 {
		t.Errorf("%d connections to the node that lives", n)
	}
}

// A hanging leader keeps its connections open while the other nodes elect a new leader. The call
// moves to the new leader with the same request ID.
func TestHangingLeaderIsLeftForTheNextOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		next := newVirtualNode(t, ca, ok)
		next.health = func(service string) bool { return service == hizov1.HealthLeader }
		hanging := newVirtualNode(t, ca, func(ctx context.Context, _ int) error { <-ctx.Done(); return ctx.Err() })
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader(hanging.addr) })
		c := newClient(t, ca, func(cfg *client.Config) {
			cfg.Timeout, cfg.SuspectAfter = time.Minute, 50*time.Millisecond
		}, hanging, follower, next)
		if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		oneID(t, 2, hanging, follower, next)
		if len(follower.calls()) != 0 {
			t.Error("a follower was asked although the leader had been found")
		}
	})
}

// The client waits for a slow response from the leader.
func TestSlowLeaderIsWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var asked atomic.Int64
		slow := newVirtualNode(t, ca, func(ctx context.Context, _ int) error {
			for asked.Load() < 3 { // wait until the client has probed the other node three times
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(time.Millisecond):
				}
			}
			return nil
		})
		other := newVirtualNode(t, ca, ok)
		other.health = func(string) bool { asked.Add(1); return false }
		c := newClient(t, ca, func(cfg *client.Config) {
			cfg.Timeout, cfg.SuspectAfter = time.Minute, 100*time.Millisecond
		}, slow, other)
		if _, err := c.Secrets().Put(t.Context(), &hizov1.PutRequest{}); err != nil {
			t.Fatal(err)
		}
		oneID(t, 1, slow, other)
	})
}

// If a follower proxies connections to a slow leader, the client must not mistake that follower for
// a new leader. Otherwise it would keep restarting a slow login until it hit the rate limit.
func TestSlowLeaderAtTwoAddresses(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	var asked atomic.Int64
	slow := newNode(t, ca, func(ctx context.Context, _ int) error {
		for asked.Load() < 3 {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(time.Millisecond):
			}
		}
		return nil
	})
	slow.health = func(string) bool { asked.Add(1); return true }
	w.set("10.0.0.1:1", slow)
	w.set("10.0.0.2:1", slow)
	c := newClient(t, ca, func(cfg *client.Config) {
		cfg.Addrs, cfg.Dial = []string{"10.0.0.1:1", "10.0.0.2:1"}, w.dial
		cfg.Timeout, cfg.SuspectAfter = time.Minute, 50*time.Millisecond
	})
	if _, err := c.Auth().Login(t.Context(), &hizov1.LoginRequest{}); err != nil {
		t.Fatal(err)
	}
	oneID(t, 1, slow)
}

// A long-running call has a long deadline. If there is no leader, the call must fail well before
// that deadline.
func TestLongRunningCallWithoutLeaderTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader("") })
		follower.set(func() { follower.anyMethod = true })
		c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = 100 * time.Millisecond }, follower)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := c.Backups().CreateBackup(ctx, &hizov1.CreateBackupRequest{}); !client.IsReason(err, hizov1.ReasonNotLeader) {
			t.Errorf("nobody leads: %v", err)
		}
	})
}

// If the deadline passes while a node waits for an election, the error still says that there is no
// leader. It makes no difference whether the client or the node notices the deadline first.
func TestElectionOutlastsTheCall(t *testing.T) {
	for first, wait := range map[string]func(context.Context) error{
		"client": func(ctx context.Context) error { <-ctx.Done(); return notLeader("") },
		"node": func(ctx context.Context) error {
			deadline, _ := ctx.Deadline()
			time.Sleep(time.Until(deadline) - 2010*time.Microsecond) // virtual time; a round trip takes 2 ms
			return rejection(codes.DeadlineExceeded, hizov1.ReasonCanceled, nil)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca := newAuthority(t)
			follower := newVirtualNode(t, ca, func(ctx context.Context, attempt int) error {
				if attempt > 1 {
					return wait(ctx)
				}
				return notLeader("")
			})
			c := newClient(t, ca, func(cfg *client.Config) { cfg.Timeout = 300 * time.Millisecond }, follower)
			if err := whoAmI(t, c); !client.IsReason(err, hizov1.ReasonNotLeader) ||
				!strings.Contains(err.Error(), "no leader that can be reached") {
				t.Errorf("the %s was first: %v", first, err)
			}
		})
	}
}

// A client that saw the leader fail reports this in its requests to the followers. The followers
// then delay the call until a new leader is elected, instead of redirecting it to the old leader.
func TestNodesAreToldWhoIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, w := newAuthority(t), newNetwork()
		dying := newVirtualNode(t, ca, ok)
		follower := newVirtualNode(t, ca, ok)
		w.name("n1.hizo.example", "10.0.0.1")
		w.set("10.0.0.1:7902", dying)
		w.set("10.0.0.2:7902", follower)
		c := w.client(t, ca, "n1.hizo.example:7902", "10.0.0.2:7902")
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		dying.server.Stop()
		w.mu.Lock()
		delete(w.nodes, "10.0.0.1:7902")
		w.mu.Unlock()
		follower.respond = func(_ context.Context, attempt int) error {
			if attempt == 1 {
				return notLeader("n1.hizo.example:7902")
			}
			return nil
		}
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		if got := follower.gone; !slices.Equal(got, []string{"n1.hizo.example:7902"}) {
			t.Errorf("told of %v", got)
		}
		// The old leader has responded in the meantime, so it is no longer reported as unreachable.
		if err := whoAmI(t, c); err != nil || len(follower.gone) != 0 {
			t.Errorf("told of %v, %v", follower.gone, err)
		}
	})
}

// A node that has just become the leader may redirect a call to itself. The client then retries
// that node immediately.
func TestNodeThatNamesItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var self *node
		self = newVirtualNode(t, ca, func(_ context.Context, attempt int) error {
			if attempt == 1 {
				return notLeader(self.addr)
			}
			return nil
		})
		c := newClient(t, ca, func(cfg *client.Config) { cfg.BackoffBase = 10000 * time.Hour }, self)
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		// If a node keeps redirecting to itself, the client retries with backoff.
		always := newVirtualNode(t, ca, nil)
		always.respond = func(context.Context, int) error { return notLeader(always.addr) }
		c = newClient(t, ca, func(cfg *client.Config) { cfg.BackoffBase = 10000 * time.Hour }, always)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_, err := c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
		if !client.IsReason(err, hizov1.ReasonNotLeader) || len(always.calls()) != 2 {
			t.Errorf("%d attempts, %v", len(always.calls()), err)
		}
	})
}

// A watch moves to another node if its preferred node rejects it, or ends it because it lags.
func TestWatchLeavesAFullOrLaggingNode(t *testing.T) {
	for _, tt := range []struct {
		reason  string
		accepts bool
	}{
		{hizov1.ReasonOverloaded, false}, {hizov1.ReasonRateLimited, false},
		{hizov1.ReasonBehind, false}, {hizov1.ReasonBehind, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca := newAuthority(t)
			nodes := []*node{newVirtualNode(t, ca, ok), newVirtualNode(t, ca, ok)}
			var preferred atomic.Pointer[node]
			for _, n := range nodes {
				n.watch = func(int) error { return nil }
				n.health = func(string) bool { return !tt.accepts }
				n.endWatch = func() error {
					if preferred.CompareAndSwap(nil, n); preferred.Load() != n {
						return nil
					}
					return rejection(codes.Unavailable, tt.reason, nil)
				}
				if !tt.accepts {
					n.watch = func(int) error { return n.endWatch() }
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*client.DefaultReturnEvery)
			defer cancel()
			moves := 0
			for change, err := range newClient(t, ca, nil, nodes...).Watch(ctx, client.WatchConfig{Injectable: true}) {
				if n := preferred.Load(); err == nil && n != nil && n.addr != change.Vault {
					moves++
				}
			}
			if moves != 1 {
				t.Errorf("%+v: %d streams have begun at the other node", tt, moves)
			}
		})
	}
}

// If its node stops, a watch resumes from its cursor on another node. It moves back when the first
// node is ready again.
func TestWatchReturnsToItsPreferredNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, w := newAuthority(t), newNetwork()
		addrs := []string{"10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"}
		var nodes [3]*node
		var down [3]atomic.Bool
		start := func(i int) {
			nodes[i] = newVirtualNode(t, ca, ok)
			nodes[i].watch = func(int) error {
				if down[i].Load() {
					return status.Error(codes.Unavailable, "down")
				}
				return nil
			}
			nodes[i].health = func(service string) bool { return service == hizov1.HealthReady && !down[i].Load() }
			w.set(addrs[i], nodes[i])
		}
		for i := range nodes {
			start(i)
		}
		number := func(addr string) int {
			return slices.IndexFunc(nodes[:], func(n *node) bool { return n.addr == addr })
		}
		retried := 0
		c := newClient(t, ca, func(cfg *client.Config) {
			cfg.Addrs, cfg.Dial, cfg.ReturnEvery = addrs, w.dial, 20*time.Millisecond
		})
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		var went []int
		for change, err := range c.Watch(ctx, client.WatchConfig{
			Prefixes: []string{"ml/"}, Retry: func(error) { retried++ },
		}) {
			if err != nil {
				t.Fatal(err)
			}
			at := number(change.Vault)
			went = append(went, at)
			switch len(went) {
			case 1: // stop the watch's preferred node
				down[at].Store(true)
				nodes[at].server.Stop()
				start(at) // the node listens again, but is not ready yet
			case 2:
				if at == went[0] {
					t.Fatal("the watch is at a node that is down")
				}
				down[went[0]].Store(false)
			case 3:
				if at != went[0] {
					t.Errorf("it went to %v", went)
				}
				cancel()
			}
			if len(went) == 3 {
				break
			}
		}
		if len(went) != 3 || retried != 1 {
			t.Errorf("it went to %v; %d failures were told, want the one", went, retried)
		}
	})
}

// Resolvers sort addresses, so without shuffling, all clients would start at the same node.
func TestNewClientsBeginAtDifferentNodes(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	var list []string
	for i := range 4 {
		ip := fmt.Sprintf("10.0.0.%d", i+1)
		list = append(list, ip)
		w.set(ip+":1", newNode(t, ca, ok))
	}
	w.name("hizo.example", list...)
	used := map[string]bool{}
	for range 24 {
		c := w.client(t, ca, "hizo.example:1")
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
	}
	for _, ip := range list {
		if w.dials(ip+":1") > 0 {
			used[ip] = true
		}
	}
	if len(used) < 2 {
		t.Errorf("24 clients all began at %v: resolvers sort", used)
	}
}

// A long-lived client opens spare connections before it needs them.
func TestSpareConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, w := newAuthority(t), newNetwork()
		follower := newVirtualNode(t, ca, func(context.Context, int) error { return notLeader("") })
		w.set("10.0.0.1:1", newVirtualNode(t, ca, ok))
		w.set("10.0.0.2:1", follower)
		c := w.client(t, ca, "10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1")
		if err := whoAmI(t, c); err != nil {
			t.Fatal(err)
		}
		if w.dials("10.0.0.2:1") != 0 {
			t.Error("a client that makes one call connects to other nodes")
		}
		for end := time.Now().Add(20 * time.Second); w.dials("10.0.0.2:1") == 0 || w.dials("10.0.0.3:1") == 0; {
			if err := whoAmI(t, c); err != nil {
				t.Fatal(err)
			}
			if time.Now().After(end) {
				t.Fatal("no connection in reserve")
			}
		}
		if len(follower.calls()) != 0 {
			t.Error("a call went to a follower")
		}
	})
}

// The client can reach only one address, such as a load balancer, and the node that it is connected
// to loses leadership. The client must reconnect, because a new connection to the same address is
// routed to the new leader. On the old connection, the client would keep being redirected to an
// address that it cannot reach.
func TestOneAddressForAllNodes(t *testing.T) {
	ca, w := newAuthority(t), newNetwork()
	led := newNode(t, ca, func(_ context.Context, attempt int) error {
		if attempt > 1 {
			return notLeader("10.0.0.2:1")
		}
		return nil
	})
	w.set("10.0.0.1:1", led)
	w.set("10.0.0.2:1", nil) // drops packets, like a firewall
	c := newClient(t, ca, func(cfg *client.Config) { cfg.Addrs, cfg.Dial = []string{"10.0.0.1:1"}, w.dial })
	if err := whoAmI(t, c); err != nil {
		t.Fatal(err)
	}
	leads := newNode(t, ca, ok)
	w.set("10.0.0.1:1", leads)
	if err := whoAmI(t, c); err != nil {
		t.Fatal(err)
	}
	if f, l := len(led.calls()), len(leads.calls()); f != 2 || l != 1 {
		t.Errorf("the old leader saw %d calls and the new one %d, want 2 and 1", f, l)
	}
}
