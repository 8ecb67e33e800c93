package limit

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// Costs of work for an unauthenticated client. Go cannot measure the CPU time of one connection, so
// these are generous estimates.
const (
	CostCall       = 100 * time.Microsecond // cost of a call that is rejected or served from memory
	CostPassword   = 200 * time.Millisecond // cost of an argon2id hash
	costConnection = 2 * time.Millisecond   // cost of a TLS handshake
	costRead       = 20 * time.Microsecond  // cost of waking up to read a packet
	costByte       = 500 * time.Nanosecond  // cost per byte read, assuming the smallest HTTP/2 frames
)

// ErrOverBudget is returned by a read when an unknown network has used up its CPU time.
var ErrOverBudget = errors.New("the network of this client has exhausted its CPU budget")

// AddrOf returns the IP address of a TCP address, or the zero Addr for any other kind.
func AddrOf(a net.Addr) netip.Addr {
	if tcp, ok := a.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Listener wraps l so that unknown networks are charged for their connections and for the bytes
// that they send. It closes a connection that is over budget, and reports its address to the
// refused callback.
func (b *Budget) Listener(l net.Listener, refused func(netip.Addr)) net.Listener {
	return &chargingListener{Listener: l, budget: b, refused: refused}
}

// A node that has just started has no known networks, so an attacker could lock out all clients
// behind the attacker's address before any of them authenticates. Therefore a small random sample
// of over-budget connections may still send a handshake and one call. Serving the sample costs
// about as much as rejecting the other connections.
const (
	sampleOneIn = 64
	sampleBytes = 6 << 10
)

type chargingListener struct {
	net.Listener
	budget  *Budget
	refused func(netip.Addr)
}

func (l *chargingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if charged, ok := l.budget.Admit(conn, l.refused); ok {
			return charged, nil
		}
	}
}

// Admit applies the rules of Listener to one connection. It returns false if it closed the
// connection.
func (b *Budget) Admit(conn net.Conn, refused func(netip.Addr)) (net.Conn, bool) {
	addr, allowance := AddrOf(conn.RemoteAddr()), 0
	switch {
	case b.Allows(addr):
		b.Charge(addr, costConnection)
	case rand.N(sampleOneIn) == 0:
		allowance = sampleBytes
	default:
		refused(addr)
		_ = conn.Close()
		return nil, false
	}
	return &chargedConn{Conn: conn, budget: b, refused: refused, addr: addr, allowance: allowance}, true
}

type chargedConn struct {
	net.Conn
	budget    *Budget
	refused   func(netip.Addr)
	addr      netip.Addr
	allowance int         // bytes that may still be read over budget; used only by Read
	free      atomic.Bool // set if the client's network is known, and so exempt from charges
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
		c.refused(c.addr)
		_ = c.Close()
		return 0, ErrOverBudget
	}
	return n, err
}

// Hold acquires a slot for a connection until it is closed. If no slot is available, or if the slot
// is evicted later, Hold closes the connection and reports its address to the refused callback.
func (p *Slots) Hold(conn net.Conn, refused func(netip.Addr)) (net.Conn, bool) {
	addr := AddrOf(conn.RemoteAddr())
	slot, ok := p.Take(addr, func() {
		refused(addr)
		go func() { _ = conn.Close() }()
	})
	if !ok {
		refused(addr)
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
func (p *Slots) Listener(l net.Listener, refused func(netip.Addr)) net.Listener {
	return &holdingListener{Listener: l, slots: p, refused: refused}
}

type holdingListener struct {
	net.Listener
	slots   *Slots
	refused func(netip.Addr)
}

func (l *holdingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if held, ok := l.slots.Hold(conn, l.refused); ok {
			return held, nil
		}
	}
}
