package limit

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// What a node's work for a stranger counts in a Budget. Go can't measure the processor time of one connection, so these are
// generous estimates.
const (
	CostCall       = 100 * time.Microsecond // a call that is refused or answered from memory
	CostPassword   = 200 * time.Millisecond // an argon2id hash
	costConnection = 2 * time.Millisecond   // a TLS handshake
	costRead       = 20 * time.Microsecond  // waking up for a packet
	costByte       = 500 * time.Nanosecond  // in the smallest frames of HTTP/2
)

// ErrOverBudget is what a read returns when the network of a stranger has used up its processor time.
var ErrOverBudget = errors.New("the network of this client has used up its share of the processor")

// AddrOf is the IP address of a connection's end.
func AddrOf(a net.Addr) netip.Addr {
	if tcp, ok := a.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Listener charges strangers for their connections and for the bytes that they send. It closes a connection that is above the budget, and
// calls refused with its address.
func (b *Budget) Listener(l net.Listener, refused func(netip.Addr)) net.Listener {
	return &chargingListener{Listener: l, budget: b, refused: refused}
}

// A node that has just started knows no regulars. So an attacker could shut out all clients that share its address, and none could show
// its login. Therefore a few connections pass by chance, and may send a handshake and a call. They cost about as much as refusing the others.
const (
	luckyOneIn = 64
	luckyBytes = 6 << 10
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

// Admit does for one connection what Listener does. It returns false if it has closed the connection.
func (b *Budget) Admit(conn net.Conn, refused func(netip.Addr)) (net.Conn, bool) {
	addr, gift := AddrOf(conn.RemoteAddr()), 0
	switch {
	case b.Allows(addr):
		b.Charge(addr, costConnection)
	case rand.N(luckyOneIn) == 0:
		gift = luckyBytes
	default:
		refused(addr)
		_ = conn.Close()
		return nil, false
	}
	return &chargedConn{Conn: conn, budget: b, refused: refused, addr: addr, gift: gift}, true
}

type chargedConn struct {
	net.Conn
	budget  *Budget
	refused func(netip.Addr)
	addr    netip.Addr
	gift    int         // bytes that it may still send above the budget; owned by the reader
	free    atomic.Bool // its network has been a regular, so nothing is counted any more
}

func (c *chargedConn) Read(p []byte) (int, error) {
	if c.gift > 0 {
		n, err := c.Conn.Read(p[:min(len(p), c.gift)])
		c.gift -= n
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

// Hold gives a connection a place until it is closed. If there is none, or if another client gets the place later, Hold closes the
// connection and calls refused with its address.
func (p *Places) Hold(conn net.Conn, refused func(netip.Addr)) (net.Conn, bool) {
	addr := AddrOf(conn.RemoteAddr())
	place, ok := p.Take(addr, func() {
		refused(addr)
		go func() { _ = conn.Close() }()
	})
	if !ok {
		refused(addr)
		_ = conn.Close()
		return nil, false
	}
	return &heldConn{Conn: conn, place: place}, true
}

type heldConn struct {
	net.Conn
	place *Place
}

func (c *heldConn) Close() error {
	c.place.Leave()
	return c.Conn.Close()
}

// Listener accepts the connections that get a place by Hold.
func (p *Places) Listener(l net.Listener, refused func(netip.Addr)) net.Listener {
	return &holdingListener{Listener: l, places: p, refused: refused}
}

type holdingListener struct {
	net.Listener
	places  *Places
	refused func(netip.Addr)
}

func (l *holdingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if held, ok := l.places.Hold(conn, l.refused); ok {
			return held, nil
		}
	}
}
