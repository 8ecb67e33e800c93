package transport

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// pooled is a Raft stream that dials again if the other end closed it while it was idle in raft's
// pool. Raft sends a request and waits for the response, so an unused stream carries nothing and
// can be replaced. Without pooled, a node whose neighbors were restarted would lose votes when it
// stands for election: it would send its requests on dead streams, and raft does not repeat them.
//
// Raft uses a pooled connection from one goroutine at a time.
type pooled struct {
	net.Conn
	dial     func() (net.Conn, error)
	idle     bool // the next Write begins a request
	deadline time.Time
}

func newPooled(conn net.Conn, dial func() (net.Conn, error)) *pooled {
	return &pooled{Conn: conn, dial: dial, idle: true}
}

func (p *pooled) Read(b []byte) (int, error) {
	p.idle = true
	return p.Conn.Read(b)
}

// slowestLink is the rate, in bytes a second, at which a follower still keeps up: 1 Mbit/s.
const slowestLink = 1e6 / 8

// Write gives the request the time that these bytes need on the slowest link, on top of what raft
// allows for a response.
func (p *pooled) Write(b []byte) (int, error) {
	if p.idle {
		p.idle = false
		if !isOpenAndIdle(p.Conn) {
			if err := p.renew(); err != nil {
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

func (p *pooled) renew() error {
	fresh, err := p.dial()
	if err != nil {
		return err
	}
	_ = p.Conn.Close()
	p.Conn = fresh
	return fresh.SetDeadline(p.deadline)
}

// SetDeadline also keeps the deadline for a stream that replaces this one. Raft sets no other
// deadlines.
func (p *pooled) SetDeadline(t time.Time) error {
	p.deadline = t
	return p.Conn.SetDeadline(t)
}

// isOpenAndIdle says whether a stream is open and nothing has arrived on it. Between requests, only
// the end of the stream can arrive.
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
