package servertest

import (
	"errors"
	"io"
	"net"
	"strconv"
	"sync"
	"testing"
)

// Proxy is a fault-injecting TCP proxy that lets a test interrupt a call at any point. It counts
// the chunks of data that either the server or the client sends, across all connections. After a
// chosen number of chunks, it closes or freezes the connections.
type Proxy struct {
	Port     int
	upstream string
	dialer   net.Dialer
	listener net.Listener
	all      sync.WaitGroup

	mu     sync.Mutex
	conns  map[net.Conn]bool
	left   int // number of data chunks to forward before injecting the fault; negative means never
	freeze bool
	// if true, count the chunks that the client sends instead of those that the server sends
	fromClient bool
	triggered  chan struct{} // closed when the fault is injected
	thaw       chan struct{} // closed when frozen connections resume
	closed     bool
}

// StartProxy starts a proxy in front of a port on this machine.
func StartProxy(t testing.TB, port int) *Proxy {
	t.Helper()
	return startProxy(t, port, nil)
}

// StartRemoteProxy starts a proxy that connects from a non-loopback address, so the server treats
// it as a remote host.
func StartRemoteProxy(t testing.TB, port int) *Proxy {
	t.Helper()
	own, err := net.InterfaceAddrs()
	must(t, err)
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
		triggered: make(chan struct{}), thaw: make(chan struct{}),
	}
	p.all.Go(p.serve)
	t.Cleanup(func() {
		p.Thaw()
		p.mu.Lock()
		p.closed = true
		for c := range p.conns {
			_ = c.Close()
		}
		p.mu.Unlock()
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		p.all.Wait()
	})
	return p
}

// Config returns a copy of a target's options, changed to connect through the proxy.
func (p *Proxy) Config(config map[string]string) map[string]string {
	through := map[string]string{"port": strconv.Itoa(p.Port)}
	for k, v := range config {
		if k != "port" {
			through[k] = v
		}
	}
	return through
}

// Cut makes the proxy forward n more chunks of data from the server, and close all connections when
// the next chunk arrives. The returned channel is closed at that moment.
func (p *Proxy) Cut(n int) (met <-chan struct{}) { return p.arm(n, false, false) }

// Freeze makes the proxy forward n more chunks of data from the server. The proxy then holds back
// all data in both directions, and closes the returned channel. The connections to the server stay
// open even if the client disconnects, as if the client's machine were paused.
func (p *Proxy) Freeze(n int) (met <-chan struct{}) { return p.arm(n, true, false) }

// FreezeRequest is like Freeze, but counts the chunks that the client sends. The held-back request
// reaches the server when Thaw is called.
func (p *Proxy) FreezeRequest(n int) (met <-chan struct{}) { return p.arm(n, true, true) }

// isClosed reports whether a channel is closed.
func isClosed(c <-chan struct{}) bool {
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
	p.left, p.freeze, p.fromClient, p.triggered = n, freeze, asked, make(chan struct{})
	return p.triggered
}

// Thaw lets all data pass again, beginning with what was held back.
func (p *Proxy) Thaw() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left, p.triggered = -1, make(chan struct{})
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
			_ = client.Close() // the server is down, so pass the failure on to the client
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
			_ = c.Close()
		} else {
			p.conns[c] = true
		}
	}
	return !p.closed
}

// pass reports whether a chunk of data may be forwarded. It blocks while the connections are
// frozen. `piece` is true for a chunk of data, and false for EOF. `asked` is true if the client
// sent the chunk, and false if the server did.
func (p *Proxy) pass(piece, asked bool) bool {
	for {
		p.mu.Lock()
		met, freeze, thaw := isClosed(p.triggered), p.freeze, p.thaw
		if !met && piece && asked == p.fromClient && p.left >= 0 {
			if p.left == 0 {
				met = true
				close(p.triggered)
				if !freeze {
					for c := range p.conns {
						_ = c.Close() // this is the fault that the Cut method requested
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
				_ = c.CloseWrite() // close only this direction, because the other one may still carry data
				return
			}
			break
		}
	}
	_, _ = to.Close(), from.Close()
}
