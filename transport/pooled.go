package transport

import (
	"errors"
	"net"
	"os"
	"syscall"
	"time"
)

// pooled is a Raft stream that reconnects if the peer closed it while it was idle in the raft
// library's connection pool. No data is lost, because an idle stream has no outstanding request.
//
// Without reconnecting, a Raft candidate would miss the votes of peers that have restarted. Its
// vote requests would fail on the closed streams, and the raft library does not retry them.
//
// Raft uses a pooled connection from one goroutine at a time.
type pooled struct {
	net.Conn
	dial     func() (net.Conn, error)
	keepLate func(*Stream) bool // see Mux.keepLate
	idle     bool               // whether the next Write begins a new request
	late     bool               // whether a whole request was sent, and timed out before any byte of its response
	deadline time.Time
}

func newPooled(conn net.Conn, dial func() (net.Conn, error)) *pooled {
	control(conn, func(fd uintptr) { setUserTimeout(fd, deadLinkTimeout) })
	return &pooled{Conn: conn, dial: dial, idle: true}
}

func (p *pooled) Read(b []byte) (int, error) {
	n, err := p.Conn.Read(b)
	p.late = !p.idle && n == 0 && errors.Is(err, os.ErrDeadlineExceeded)
	p.idle = true
	return n, err
}

// Close closes the stream, unless it can be kept as a spare. The raft library calls Close after
// every timeout, although the stream is intact if the peer is only slow.
func (p *pooled) Close() error {
	if s, ok := p.Conn.(*Stream); ok && p.late && p.keepLate(s) {
		p.Conn = nil // the stream has a new owner
		return nil
	}
	if p.Conn == nil { // InstallSnapshot closes its stream twice
		return nil
	}
	return p.Conn.Close()
}

// slowestLink is the lowest supported bandwidth to a follower, in bytes per second: 64 kbit/s.
const slowestLink = 64e3 / 8

// deadLinkTimeout is how long sent data may remain unacknowledged before the stream is closed. A
// large request has a long deadline, to allow for slow links. If the link is down, this timeout
// makes the request fail much sooner.
const deadLinkTimeout = 10 * time.Second

// Write sends b. To allow for slow networks, it extends the deadline by the time needed to send b
// at the slowestLink bandwidth.
func (p *pooled) Write(b []byte) (int, error) {
	if p.idle {
		p.idle = false
		if !isOpenAndIdle(p.Conn) {
			if err := p.reconnect(); err != nil {
				return 0, err
			}
		}
	}
	if !p.deadline.IsZero() {
		if err := p.SetDeadline(p.deadline.Add(time.Duration(len(b)) * time.Second / slowestLink)); err != nil {
			return 0, err
		}
	}
	return p.Conn.Write(b)
}

func (p *pooled) reconnect() error {
	fresh, err := p.dial()
	if err != nil {
		return err
	}
	_ = p.Conn.Close()
	p.Conn = fresh
	control(fresh, func(fd uintptr) { setUserTimeout(fd, deadLinkTimeout) })
	return fresh.SetDeadline(p.deadline)
}

// SetDeadline sets the deadline, and remembers it in case the stream is replaced. The raft library
// never calls SetReadDeadline or SetWriteDeadline, so those need no wrapper.
func (p *pooled) SetDeadline(t time.Time) error {
	p.deadline = t
	return p.Conn.SetDeadline(t)
}

// isOpenAndIdle reports whether a stream is open and has no unread data. Between requests, unread
// data can only mean that the peer is closing the stream.
func isOpenAndIdle(conn net.Conn) bool {
	open := true
	return control(conn, func(fd uintptr) {
		var one [1]byte
		_, _, err := syscall.Recvfrom(int(fd), one[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		open = errors.Is(err, syscall.EAGAIN)
	}) && open
}

// control calls f with the file descriptor of a Stream's socket. It returns false if the socket is
// closed. If conn has no socket, control returns true without calling f.
func control(conn net.Conn, f func(fd uintptr)) bool {
	s, ok := conn.(*Stream)
	if !ok {
		return true
	}
	tcp, ok := s.NetConn().(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := tcp.SyscallConn()
	return err == nil && raw.Control(f) == nil
}
