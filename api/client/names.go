package client

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// A `name` is a node's HOST:PORT, from the configuration or from a response, together with its
// resolved addresses. Client.mu guards the fields.
type name struct {
	text, host, port string
	// true if the client needs no DNS lookup: the host is an IP address, or a dialer or proxy resolves it
	literal         bool
	addrs           []string // resolved IP:PORT addresses; empty before the first DNS result
	at              time.Time
	looking, looked bool // whether a DNS lookup is running, and whether any lookup has finished
	learned         bool
}

const (
	maxLearned    = 16               // maximum number of leader addresses learned from responses
	maxAddrs      = 64               // maximum number of IP addresses per DNS name
	resolveEvery  = 30 * time.Second // how long a DNS result is cached while nothing fails
	lookupTimeout = 12 * time.Second // timeout of one DNS lookup; a resolver may wait 5 s for each dead server
	lookupWait    = 2 * time.Second  // how long a call waits for a lookup if it has addresses to retry
	lookupAgain   = time.Second      // minimum time between two lookups while all nodes are failing
	lookupFailed  = 5 * time.Second  // time before a failed lookup is repeated
)

func parseName(text string) *name {
	host, port, err := net.SplitHostPort(text)
	if err != nil || host == "" || port == "" {
		return nil
	}
	return &name{text: text, host: host, port: port}
}

// newName creates a name from a HOST:PORT string, which must be valid according to parseName.
func (c *Client) newName(text string) *name {
	n := parseName(text)
	proxied := c.cfg.Dial == nil && c.route(text) != outbound.Direct
	if _, err := netip.ParseAddr(n.host); err == nil || c.cfg.Resolve == nil || proxied {
		n.literal, n.addrs = true, []string{text}
	}
	return n
}

// findName returns the known name with this HOST:PORT text, or nil. The caller must hold c.mu,
// except while c is being constructed.
func (c *Client) findName(text string) *name {
	for _, n := range c.names {
		if n.text == text {
			return n
		}
	}
	return nil
}

// learnAddress remembers a leader address that a node sent in a response. It returns false if the
// address is malformed, or if the client is pinned to another node.
func (c *Client) learnAddress(text string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.findName(text) != nil {
		return true
	}
	if c.pinned || parseName(text) == nil {
		return false
	}
	if learned := slices.IndexFunc(c.names, func(n *name) bool {
		return n.learned
	}); learned >= 0 && len(c.names)-learned >= maxLearned {
		// Make room by dropping the oldest learned address, which is the most likely to be
		// outdated.
		c.names = slices.Delete(c.names, learned, learned+1)
		c.closeStaleConns()
	}
	n := c.newName(text)
	n.learned = true
	c.names = append(c.names, n)
	return true
}

// refresh starts background DNS lookups for names that are unresolved or whose cached result has
// expired. It reports whether the caller should wait for the results (see awaitNames). If `failing`
// is true (nodes are unreachable), cached results expire after the shorter lookupAgain interval.
func (c *Client) refresh(failing bool) (wait bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	now := time.Now()
	for _, n := range c.names {
		good := resolveEvery
		if len(n.addrs) == 0 {
			good = lookupFailed
		}
		if failing {
			good = min(good, lookupAgain)
		}
		if n.literal || n.looking || !n.at.IsZero() && now.Sub(n.at) <= good {
			continue
		}
		n.looking, n.at = true, now
		go c.lookup(n)
	}
	return !c.allLooked() || !c.anyAddress()
}

// allLooked reports whether each name was looked up at least once, successfully or not. The caller
// must hold c.mu.
func (c *Client) allLooked() bool {
	return !slices.ContainsFunc(c.names, func(n *name) bool { return n.looking && !n.looked })
}

// anyAddress reports whether at least one address is known. The caller must hold c.mu.
func (c *Client) anyAddress() bool {
	return slices.ContainsFunc(c.names, func(n *name) bool { return len(n.addrs) > 0 })
}

// awaitNames waits for the first DNS results. Once an address is known, it waits only briefly for
// the remaining lookups, because a DNS server may be down.
func (c *Client) awaitNames(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, stagger)
	defer cancel()
	c.awaitLookups(limited, c.allLooked)
	c.awaitLookups(ctx, c.anyAddress)
}

// awaitLookups waits until the callback returns true, or until no DNS lookup is running. It calls
// the callback with c.mu held.
func (c *Client) awaitLookups(ctx context.Context, enough func() bool) {
	for {
		c.mu.Lock()
		done := enough() || !slices.ContainsFunc(c.names, func(n *name) bool { return n.looking })
		next := c.lookedUp
		c.mu.Unlock()
		if done {
			return
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

// lookup resolves one DNS name. If the lookup fails, the name keeps its previous addresses.
func (c *Client) lookup(n *name) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	found, err := c.cfg.Resolve(ctx, n.host)
	if err != nil || len(found) == 0 {
		c.cfg.Logger.Debug("a name could not be resolved", "name", n.host, "error", err)
	}
	var addrs []string
	for _, ip := range found[:min(len(found), maxAddrs)] {
		if addr := net.JoinHostPort(ip, n.port); !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	// Resolvers return sorted addresses. Shuffle them, so that clients do not all start at the same
	// node.
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && len(addrs) > 0 && (len(n.addrs) != len(addrs) ||
		slices.ContainsFunc(addrs, func(a string) bool { return !slices.Contains(n.addrs, a) })) {
		n.addrs = addrs
	}
	n.looking, n.looked = false, true
	c.closeStaleConns()
	close(c.lookedUp)
	c.lookedUp = make(chan struct{})
}

// addrsOf returns the addresses that a name resolves to. If there are none, it returns the name
// itself, so that dialing it produces the DNS error. The caller must hold Client.mu.
func (n *name) addrsOf() []string {
	if len(n.addrs) == 0 {
		return []string{n.text}
	}
	return n.addrs
}

// addresses returns the addresses of a name, or none if the name is not known.
func (c *Client) addresses(text string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.findName(text); n != nil {
		return slices.Clone(n.addrsOf())
	}
	return nil
}

// nameOf returns the known HOST:PORT name that resolves to addr. If there is none, it returns addr.
func (c *Client) nameOf(addr string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.names {
		if slices.Contains(n.addrs, addr) {
			return n.text
		}
	}
	return addr
}
