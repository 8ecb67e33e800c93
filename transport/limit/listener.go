package limit

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// CPU time that an unauthenticated client is charged for each kind of work. Go cannot measure the
// CPU time of one connection, so these are deliberately high estimates.
const (
	CostCall       = 100 * time.Microsecond // cost of a call that is rejected or served from memory
	CostPassword   = 200 * time.Millisecond // cost of an argon2id hash
	costConnection = 2 * time.Millisecond   // cost of a TLS handshake
	costRead       = 20 * time.Microsecond  // cost of waking up to read a packet
	costByte       = 500 * time.Nanosecond  // cost per byte read, assuming the smallest HTTP/2 frames
)

// ErrOverBudget is returned by a connection's Read when the client's network has used up its CPU
// time. Networks in KnownNetworks are exempt.
var ErrOverBudget = errors.New("the network of this client has exhausted its CPU budget")

// AddrOf returns the IP address of a TCP address, or the zero Addr for any other kind.
func AddrOf(a net.Addr) netip.Addr {
	if tcp, ok := a.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Listener wraps l so that clients outside KnownNetworks are charged CPU time for their connections
// and for the bytes that they send. The listener closes a connection that is over budget, and
// passes the client's address to the `rejected` callback.
func (b *Budget) Listener(l net.Listener, rejected func(netip.Addr)) net.Listener {
	return &chargingListener{Listener: l, budget: b, rejected: rejected}
}

// One of every sampleOneIn connections from a network that is over its CPU budget is still
// accepted. That connection may send sampleBytes bytes, enough for a TLS handshake and one call. A
// legitimate client can thus log in even if an attacker behind the same address has exhausted the
// budget. After the login, the address is exempt from the budget.
const (
	sampleOneIn = 64
	sampleBytes = 6 << 10
)

type chargingListener struct {
	net.Listener
	budget   *Budget
	rejected func(netip.Addr)
}

func (l *chargingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if charged, ok := l.budget.Admit(conn, l.rejected); ok {
			return charged, nil
		}
	}
}

// Admit applies the CPU budget to a single connection, as Budget.Listener does. It returns false if
// it closed the connection.
func (b *Budget) Admit(conn net.Conn, rejected func(netip.Addr)) (net.Conn, bool) {
	addr, allowance := AddrOf(conn.RemoteAddr()), 0
	switch {
	case b.Allows(addr):
		b.Charge(addr, costConnection)
	case rand.N(sampleOneIn) == 0:
		allowance = sampleBytes
	default:
		rejected(addr)
		_ = conn.Close()
		return nil, false
	}
	return &chargedConn{Conn: conn, budget: b, rejected: rejected, addr: addr, allowance: allowance}, true
}

type chargedConn struct {
	net.Conn
	budget    *Budget
	rejected  func(netip.Addr)
	addr      netip.Addr
	allowance int         // bytes that may still be read although the budget is exhausted; used only by Read
	free      atomic.Bool // set if the client's network is in KnownNetworks, and so is not charged
}

func (c *chargedConn) Read(p []byte) (int, error) {
	if c.allowance > 0 {
		n, err := c.Conn.Read(p[:min(len(p), c.allowance)])
		c.allowance -= n
		return n, err
	}
	n, err := c.Conn.Read(p)
	switch b := c.budget; {
	case n == 0 || c.free.Load():
	case b.known.Has(c.addr):
		c.free.Store(true)
	case b.Charge(c.addr, costRead):
		b.Charge(c.addr, time.Duration(n)*costByte)
	default:
		c.rejected(c.addr)
		_ = c.Close()
		return 0, ErrOverBudget
	}
	return n, err
}

// Hold acquires a slot for a connection, and keeps the slot until the connection is closed. If no
// slot is available, Hold closes the connection and calls `rejected` with the client's address. The
// same happens if the slot is later evicted to make room for another client.
func (p *Slots) Hold(conn net.Conn, rejected func(netip.Addr)) (net.Conn, bool) {
	addr := AddrOf(conn.RemoteAddr())
	slot, ok := p.Take(addr, func() {
		rejected(addr)
		go func() { _ = conn.Close() }()
	})
	if !ok {
		rejected(addr)
		_ = conn.Close()
		return nil, false
	}
	return &heldConn{Conn: conn, slot: slot}, true
}

type heldConn struct {
	net.Conn
	slot *Slot
}

func (c *heldConn) Close() error {
	c.slot.Release()
	return c.Conn.Close()
}

// Listener returns a listener that accepts only connections for which Hold gets a slot.
func (p *Slots) Listener(l net.Listener, rejected func(netip.Addr)) net.Listener {
	return &holdingListener{Listener: l, slots: p, rejected: rejected}
}

type holdingListener struct {
	net.Listener
	slots    *Slots
	rejected func(netip.Addr)
}

func (l *holdingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if held, ok := l.slots.Hold(conn, l.rejected); ok {
			return held, nil
		}
	}
}
