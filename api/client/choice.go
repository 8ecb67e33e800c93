package client

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"time"

	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hizo/hizo/api/hizov1"
)

// health tracks the recent failures of an address. After a failure, the address is suspended for a
// while, which means that it is tried only after all others.
type health struct {
	fails int
	until time.Time
}

// The minimum and maximum time for which an address is suspended after a failure. The time doubles
// with each consecutive failure.
const (
	minSuspension = 250 * time.Millisecond
	maxSuspension = 10 * time.Second
)

// suspend makes the client try addr last for a while. It is called when a node is unreachable, does
// not respond, or is shutting down.
func (c *Client) suspend(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader == addr {
		c.leader = ""
	}
	h := c.health[addr]
	if h == nil {
		h = &health{}
		c.health[addr] = h
	}
	h.until = time.Now().Add(min(maxSuspension, minSuspension<<min(h.fails, 6)))
	h.fails++
}

func (c *Client) suspended(addr string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.health[addr].suspendedAt(time.Now())
}

func (h *health) suspendedAt(now time.Time) bool { return h != nil && now.Before(h.until) }

// markHealthy clears the recorded failures of a node that has responded, so that it is no longer
// tried last.
func (c *Client) markHealthy(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.health, addr)
}

// candidates returns all known addresses in the order in which to try them: the leader first, then
// the others in the order of c.names, and suspended addresses last.
func (c *Client) candidates() []string {
	return c.order(func(a, b string) int {
		switch c.leader {
		case a:
			return -1
		case b:
			return 1
		}
		return 0
	})
}

// ranked returns all known addresses in an order that depends only on the seed (rendezvous
// hashing). With random seeds, calls spread evenly over the nodes. Adding or removing a node
// changes the first choice of as few calls as possible.
func (c *Client) ranked(seed uint64) []string {
	return c.order(func(a, b string) int { return cmp.Compare(weight(seed, b), weight(seed, a)) })
}

func weight(seed uint64, addr string) uint64 {
	h := fnv.New64a()
	_ = binary.Write(h, binary.BigEndian, seed)
	_, _ = h.Write([]byte(addr))
	x := h.Sum64() // FNV's high bits barely depend on the last input bytes, so mix all bits with splitmix64
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

func (c *Client) order(compare func(a, b string) int) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	some := c.anyAddress()
	for _, n := range c.names {
		if some && n.looking && len(n.addrs) == 0 {
			continue // skip a DNS name whose first lookup is still running
		}
		for _, a := range n.addrsOf() {
			if !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
	}
	now := time.Now()
	suspended := func(a string) int {
		if c.health[a].suspendedAt(now) {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(out, func(a, b string) int {
		return cmp.Or(cmp.Compare(suspended(a), suspended(b)), compare(a, b))
	})
	return out
}

func (c *Client) setLeader(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = addr
	delete(c.health, addr)
}

func (c *Client) forgetLeader(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader == addr {
		c.leader = ""
	}
}

// movedError is the cause with which an attempt is canceled in favor of another node.
type movedError struct{ to string }

func (e *movedError) Error() string { return e.to + " serves the call instead" }

// monitorAttempt starts searching for a replacement when an attempt at node n becomes slow, and
// cancels the attempt only if it finds one. This detects a hung node, whose connections stay open.
// The search stops when ctx is done.
func (k *call) monitorAttempt(ctx context.Context, n *conn, giveUp context.CancelCauseFunc) *time.Timer {
	c, find := k.c, k.c.findOtherLeader
	if k.affinity != nil {
		find = c.findOtherNode
	}
	return time.AfterFunc(c.cfg.SuspectAfter, func() {
		pause := time.NewTicker(c.cfg.SuspectAfter)
		defer pause.Stop()
		for silent := c.newSilence(c.cfg.SuspectAfter); ctx.Err() == nil; {
			if !silent.isOwnFault() && ctx.Err() == nil {
				if other := find(ctx, n); other != "" {
					giveUp(&movedError{to: other})
					return
				}
			}
			select {
			case <-pause.C:
			case <-ctx.Done():
			}
		}
	})
}

// leaderSearch is a search for a new leader. All calls that are waiting for the same slow node
// share one search.
type leaderSearch struct {
	done   chan struct{}
	leader string // address of the leader; empty if no probed node is the leader
}

// findOtherLeader returns the leader's address if the leader is a node other than n. Otherwise it
// returns "".
func (c *Client) findOtherLeader(ctx context.Context, n *conn) string {
	// Skip the search if another call to n succeeded recently. The node is then slow rather than
	// hung, and probes would only add to its load.
	if last := n.succeeded.Load(); c.pinned || last != nil && time.Since(*last) < c.cfg.SuspectAfter*9/10 {
		return ""
	}
	c.mu.Lock()
	l := c.leaderSearches[n.addr]
	if l == nil {
		l = &leaderSearch{done: make(chan struct{})}
		c.leaderSearches[n.addr] = l
		go func() {
			l.leader = c.probeOthers(n, hizov1.HealthLeader)
			close(l.done)
			time.AfterFunc(c.cfg.SuspectAfter/2, func() { // until then, further calls get the same result
				c.mu.Lock()
				defer c.mu.Unlock()
				delete(c.leaderSearches, n.addr)
			})
		}()
	}
	c.mu.Unlock()
	select {
	case <-l.done:
		return l.leader
	case <-ctx.Done():
		return ""
	}
}

// findOtherNode returns the address of a ready node if n fails its health check, and otherwise "".
func (c *Client) findOtherNode(ctx context.Context, n *conn) string {
	check, cancel := context.WithTimeout(ctx, c.cfg.SuspectAfter)
	defer cancel()
	if _, alive := c.checkHealth(check, n.addr, hizov1.HealthLive); alive || ctx.Err() != nil {
		return ""
	}
	return c.probeOthers(n, hizov1.HealthReady)
}

// probeOthers returns the address of a node other than n that passes a health check, or "". A
// follower may proxy the connection to n, so responses that come from n are ignored.
func (c *Client) probeOthers(n *conn, service string) string {
	ctx, cancel := context.WithTimeout(context.Background(), c.cfg.SuspectAfter)
	defer cancel()
	others := slices.DeleteFunc(c.candidates(), func(addr string) bool { return addr == n.addr })
	found := make(chan string, len(others))
	for _, other := range others {
		go func() {
			if by, ok := c.checkHealth(ctx, other, service); !ok || by.same(n) {
				other = ""
			}
			found <- other
		}()
	}
	for range others { // each check ends with ctx
		if other := <-found; other != "" {
			return other
		}
	}
	return ""
}

// checkHealth reports whether a node's health service returns SERVING. The call needs no token and
// is not audited.
func (c *Client) checkHealth(ctx context.Context, addr, service string) (by *conn, ok bool) {
	n, err := c.conn(addr, false)
	if err != nil {
		return nil, false
	}
	defer c.release(n)
	if err := n.ready(ctx); err != nil {
		return n, false
	}
	r, err := grpc_health_v1.NewHealthClient(n.grpc).Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: service})
	return n, err == nil && r.GetStatus() == grpc_health_v1.HealthCheckResponse_SERVING
}
