package transport

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// pooled is a Raft stream that reconnects if the other end closed it while it was idle in raft's
// pool. Raft waits for the response to each request, so an idle stream has no data in flight and
// can be replaced. Without this, a candidate whose peers had restarted would lose their votes: it
// would send its requests on dead streams, and raft does not retry them.
//
// Raft uses a pooled connection from one goroutine at a time.
type pooled struct {
	net.Conn
	dial     func() (net.Conn, error)
	idle     bool // whether the next Write begins a new request
	deadline time.Time
}

func newPooled(conn net.Conn, dial func() (net.Conn, error)) *pooled {
	return &pooled{Conn: conn, dial: dial, idle: true}
}

func (p *pooled) Read(b []byte) (int, error) {
	p.idle = true
	return p.Conn.Read(b)
}

// slowestLink is the lowest supported bandwidth to a follower, in bytes per second: 1 Mbit/s.
const slowestLink = 1e6 / 8

// Write extends raft's deadline by the time that b takes on the slowest link.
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
	return fresh.SetDeadline(p.deadline)
}

// SetDeadline sets the deadline, and remembers it in case the stream is replaced. Raft sets no
// other deadlines.
func (p *pooled) SetDeadline(t time.Time) error {
	p.deadline = t
	return p.Conn.SetDeadline(t)
}

// isOpenAndIdle reports whether a stream is open and has no unread data. Between requests, the peer
// sends nothing unless it closes the stream.
func isOpenAndIdle(conn net.Conn) bool {
	s, ok := conn.(*Stream)
	if !ok {
		return true
	}
	tcp, ok := s.NetConn().(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	open := false
	err = raw.Control(func(fd uintptr) {
		var one [1]byte
		_, _, err := syscall.Recvfrom(int(fd), one[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		open = errors.Is(err, syscall.EAGAIN)
	})
	return err == nil && open
}
