package starts

import (
	"context"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

type dialer = func(ctx context.Context, addr string) (net.Conn, error)

// dialFrom returns a dialer with the n-th source address. All are loopback addresses, and each is
// in a different /24 network.
func dialFrom(n int) dialer {
	d := net.Dialer{
		LocalAddr: &net.TCPAddr{IP: net.IPv4(127, byte(1+n/256%254), byte(n), 1)},
		// Let connect(2) choose the source port. bind(2) is slow to find a free port when thousands
		// of sockets are open.
		Control: func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
			})
		},
	}
	return func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
}

// delayed returns a dialer whose connections have the given round-trip time. It delays the TCP
// handshake and all received data by that time.
func delayed(dial dialer, rtt time.Duration) dialer {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		time.Sleep(rtt)
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		c := &delayedConn{Conn: conn, arrivals: make(chan arrival, 1024), closed: make(chan struct{})}
		go func() {
			defer close(c.arrivals)
			for {
				data := make([]byte, 16<<10)
				n, err := conn.Read(data)
				if err != nil {
					return
				}
				c.arrivals <- arrival{time.Now().Add(rtt), data[:n]}
			}
		}()
		return c, nil
	}
}

// arrival is received data, and the time at which Read may return it.
type arrival struct {
	due  time.Time
	data []byte
}

type delayedConn struct {
	net.Conn
	arrivals chan arrival
	pending  []byte
	closed   chan struct{}
	once     sync.Once
}

// Close closes the connection and interrupts a pending Read. Otherwise gRPC would wait for the
// delayed Read, and the wait would be measured as an extra round trip.
func (c *delayedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *delayedConn) Read(p []byte) (int, error) {
	if len(c.pending) == 0 {
		next, ok := <-c.arrivals
		if !ok {
			return 0, io.EOF
		}
		if !pause(c.closed, time.Until(next.due)) {
			return 0, net.ErrClosed
		}
		c.pending = next.data
	}
	n := copy(p, c.pending)
	c.pending = c.pending[n:]
	return n, nil
}
