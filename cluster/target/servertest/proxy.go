package servertest

import (
	"errors"
	"io"
	"net"
	"strconv"
	"sync"
	"testing"
)

// Proxy stands between a client and a server. It counts the pieces of data that one of them sends,
// over all connections, and cuts or freezes the connections after a chosen number. So a test can
// disturb a call at each of its responses.
type Proxy struct {
	Port     int
	upstream string
	dialer   net.Dialer
	listener net.Listener
	all      sync.WaitGroup

	mu     sync.Mutex
	conns  map[net.Conn]bool
	left   int // number of pieces that still pass; negative: all
	freeze bool
	asked  bool          // count the client's pieces, not the server's
	met    chan struct{} // closed when the chosen moment comes
	thaw   chan struct{} // closed when frozen connections go on
	closed bool
}

// StartProxy starts a proxy in front of a port on this machine.
func StartProxy(t testing.TB, port int) *Proxy {
	t.Helper()
	return startProxy(t, port, nil)
}

// StartRemoteProxy starts a proxy whose connections do not come from a loopback address, so the server takes it for another host.
func StartRemoteProxy(t testing.TB, port int) *Proxy {
	t.Helper()
	own, err := net.InterfaceAddrs()
	need(t, err)
	for _, a := range own {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && !n.IP.IsLoopback() {
			return startProxy(t, port, &net.TCPAddr{IP: n.IP})
		}
	}
	t.Skip("this machine has loopback addresses only")
	return nil
}

func startProxy(t testing.TB, port int, from net.Addr) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp4", Host+":0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{
		Port: l.Addr().(*net.TCPAddr).Port, upstream: net.JoinHostPort(Host, strconv.Itoa(port)), listener: l,
		conns: make(map[net.Conn]bool), left: -1, dialer: net.Dialer{LocalAddr: from},
		met: make(chan struct{}), thaw: make(chan struct{}),
	}
	p.all.Go(p.serve)
	t.Cleanup(func() {
		p.Thaw()
		p.mu.Lock()
		p.closed = true
		for c := range p.conns {
			_ = c.Close() // the test has ended
		}
		p.mu.Unlock()
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		p.all.Wait()
	})
	return p
}

// Config returns a server's configuration, changed to lead through the proxy.
func (p *Proxy) Config(config map[string]string) map[string]string {
	through := map[string]string{"port": strconv.Itoa(p.Port)}
	for k, v := range config {
		if k != "port" {
			through[k] = v
		}
	}
	return through
}

// Cut lets the next n pieces of the server pass. When the piece after them comes, it closes met and all connections.
func (p *Proxy) Cut(n int) (met <-chan struct{}) { return p.arm(n, false, false) }

// Freeze lets the next n pieces of the server pass. It holds back all data after them, in both directions, and closes the channel met. The
// connections to the server stay open, even if the client closes its own: as if the client's machine had stopped.
func (p *Proxy) Freeze(n int) (met <-chan struct{}) { return p.arm(n, true, false) }

// FreezeRequest is like Freeze, but counts the pieces of the client. The request that it holds back reaches the server after
// Thaw.
func (p *Proxy) FreezeRequest(n int) (met <-chan struct{}) { return p.arm(n, true, true) }

// happened tells whether a channel is closed.
func happened(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (p *Proxy) arm(n int, freeze, asked bool) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left, p.freeze, p.asked, p.met = n, freeze, asked, make(chan struct{})
	return p.met
}

// Thaw lets all data pass again, beginning with what was held back.
func (p *Proxy) Thaw() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left, p.met = -1, make(chan struct{})
	close(p.thaw)
	p.thaw = make(chan struct{})
}

func (p *Proxy) serve() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		server, err := p.dialer.Dial("tcp4", p.upstream)
		if err != nil {
			_ = client.Close() // no server listens, and the client should notice it
			continue
		}
		if !p.add(client, server) {
			return
		}
		p.all.Go(func() { p.copy(server, client, true) })
		p.all.Go(func() { p.copy(client, server, false) })
	}
}

func (p *Proxy) add(conns ...net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range conns {
		if p.closed {
			_ = c.Close() // the test has ended
		} else {
			p.conns[c] = true
		}
	}
	return !p.closed
}

// pass tells whether a piece may pass. It waits while the connections are frozen. The end of a connection is not counted.
func (p *Proxy) pass(piece, asked bool) bool {
	for {
		p.mu.Lock()
		met, freeze, thaw := happened(p.met), p.freeze, p.thaw
		if !met && piece && asked == p.asked && p.left >= 0 {
			if p.left == 0 {
				met = true
				close(p.met)
				if !freeze {
					for c := range p.conns {
						_ = c.Close() // this is the cut
					}
					clear(p.conns)
				}
			} else {
				p.left--
			}
		}
		p.mu.Unlock()
		if !met {
			return true
		}
		if !freeze {
			return false
		}
		<-thaw
	}
}

func (p *Proxy) copy(to, from net.Conn, asked bool) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if !p.pass(n > 0, asked) {
			break
		}
		if n > 0 {
			if _, err := to.Write(buf[:n]); err != nil {
				break
			}
		}
		if err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
				break
			}
			if c, ok := to.(*net.TCPConn); ok && errors.Is(err, io.EOF) {
				_ = c.CloseWrite() // the other direction may still carry data
				return
			}
			break
		}
	}
	_, _ = to.Close(), from.Close() // closes both directions
}
