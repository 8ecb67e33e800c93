package clustertest

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"google.golang.org/grpc/test/bufconn"
)

// MemoryHost is the address of the only host of a MemoryNetwork. Use it for Options.Loopback.
const MemoryHost = "127.0.0.1"

// MemoryNetwork is a transport.Network in memory, so that a cluster can run in the simulated time of
// testing/synctest. Every host name resolves to MemoryHost. The zero value is ready for use.
type MemoryNetwork struct {
	mu        sync.Mutex
	ports     uint16
	listeners map[string]*bufconn.Listener // by port
	conns     []net.Conn
}

func tcpAddr(port string) net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(MemoryHost + ":" + port))
}

// Listen implements transport.Network.
func (n *MemoryNetwork) Listen(addr string) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, port, err := net.SplitHostPort(addr)
	if port == "0" {
		n.ports++
		port = fmt.Sprint(n.ports)
	}
	if n.listeners == nil {
		n.listeners = make(map[string]*bufconn.Listener)
	}
	n.listeners[port] = bufconn.Listen(16 << 10)
	return memoryListener{n.listeners[port], tcpAddr(port)}, err
}

// Dial implements transport.Network. Listen must have been called for the port before.
func (n *MemoryNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	_, port, _ := net.SplitHostPort(addr)
	n.mu.Lock()
	l := n.listeners[port]
	n.mu.Unlock()
	c, err := l.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, c)
	return memoryConn{c, tcpAddr(port)}, nil
}

// Reset breaks all connections.
func (n *MemoryNetwork) Reset() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		_ = c.Close()
	}
}

type memoryListener struct {
	net.Listener
	addr net.Addr
}

func (l memoryListener) Addr() net.Addr { return l.addr }

func (l memoryListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, net.ErrClosed
	}
	return memoryConn{c, l.addr}, nil
}

// memoryConn reports the listener's address for both of its ends.
type memoryConn struct {
	net.Conn
	addr net.Addr
}

func (c memoryConn) LocalAddr() net.Addr  { return c.addr }
func (c memoryConn) RemoteAddr() net.Addr { return c.addr }

// Read converts bufconn's timeout error to the error that a TCP connection returns. With bufconn's
// own error, TLS would fail all later reads.
func (c memoryConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if os.IsTimeout(err) {
		err = os.ErrDeadlineExceeded
	}
	return n, err
}
