package api

import (
	"context"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
)

// This file makes a call in HTTP/2 cheaper than net/http would by itself.

// batchSize is how many bytes a batchConn collects before Write waits for the client.
const batchSize = 16 << 10

// batchConn joins the small writes of a connection. The HTTP/2 server of net/http writes nearly every frame by itself, each in a new
// goroutine, although the answers to one entry of the log are all ready at once. A batch needs one record of TLS and one system call.
//
// It stands above TLS, so net/http takes it for a connection without TLS.
type batchConn struct {
	net.Conn
	wake chan struct{} // capacity 1: bytes wait

	// owned by the reader
	preface  string // the part of clientPreface that has not arrived yet
	notHTTP2 bool

	mu      sync.Mutex
	pending []byte // may hold values
	err     error  // the next Write reports it
}

// newBatchConn writes to conn until ctx ends.
func newBatchConn(ctx context.Context, conn net.Conn) *batchConn {
	c := &batchConn{Conn: conn, wake: make(chan struct{}, 1), preface: clientPreface}
	go func() {
		for open := true; open; {
			select {
			case <-c.wake:
				runtime.Gosched() // other answers that are ready come first
			case <-ctx.Done():
				open = false
			}
			c.mu.Lock()
			if c.flush(); !open {
				c.err = net.ErrClosed
			}
			c.mu.Unlock()
		}
	}()
	return c
}

// clientPreface begins every connection in HTTP/2 (RFC 9113, section 3.4).
const clientPreface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Read ends a connection without the preface. net/http would go on in HTTP/1.1, whose time limits a batchConn does not keep.
func (c *batchConn) Read(b []byte) (int, error) {
	if c.notHTTP2 {
		return 0, io.EOF
	}
	n, err := c.Conn.Read(b)
	if c.preface != "" {
		m := min(n, len(c.preface))
		if c.notHTTP2 = err != nil || string(b[:m]) != c.preface[:m]; c.notHTTP2 {
			return 0, io.EOF
		}
		c.preface = c.preface[m:]
	}
	return n, err
}

// Write returns at once, unless batchSize bytes wait or the client does not read.
func (c *batchConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, c.err
	}
	before := c.pending
	if c.pending = append(before, b...); cap(c.pending) > cap(before) {
		clear(before)
	}
	if len(c.pending) >= batchSize {
		c.flush()
	} else if len(before) == 0 {
		select {
		case c.wake <- struct{}{}:
		default:
		}
	}
	return len(b), c.err
}

// flush fails if the client reads nothing for long. HTTP2Config.WriteByteTimeout would set two deadlines for each frame.
func (c *batchConn) flush() {
	if len(c.pending) == 0 {
		return
	}
	_ = c.SetWriteDeadline(time.Now().Add(pingAfter + pingTimeout))
	_, c.err = c.Conn.Write(c.pending)
	clear(c.pending)
	if c.pending = c.pending[:0]; cap(c.pending) > batchSize/2 {
		c.pending = nil // idle connections stay small
	}
}

// Read lets other work come first in HTTP/2. Clients send the headers and the body of a call separately, and on a busy node one
// system call then gets both.
func (c *clientConn) Read(b []byte) (int, error) {
	if c.http2 {
		runtime.Gosched()
	}
	return c.Conn.Read(b)
}

// leavingAnswer is an answer that net/http sends after its handler has returned. Nearly all are gone at once, so they share one
// timer of their connection.
type leavingAnswer struct {
	ended <-chan bool // delivers once, when the stream has ended
	call  *admission
	size  int
	old   bool // holdUnread has seen it before
}

// gone reports whether the stream has ended. It says so only once, so the caller must then drop the answer.
func (a leavingAnswer) gone() bool {
	select {
	case <-a.ended:
		return true
	default:
		return false
	}
}

// watchAnswer counts an answer as unread if it is not gone within unreadAfter.
func (c *clientConn) watchAnswer(a leavingAnswer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.leaving) == 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
	c.leaving = append(slices.DeleteFunc(c.leaving, leavingAnswer.gone), a)
}

// holdUnread takes a place for each answer that it finds for the second time.
func (c *clientConn) holdUnread() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var young []leavingAnswer
	for _, a := range c.leaving {
		switch {
		case a.gone():
		case a.old:
			go (&outgoing{call: a.call, conn: c}).hold(callSize+a.size, a.ended)
		default:
			a.old = true
			young = append(young, a)
		}
	}
	if c.leaving = young; len(young) > 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
}

// growStack gives a new goroutine the stack that a call needs, in one step. Otherwise Go copies the stack three times in the middle
// of the call, which took a tenth of the leader's time with HTTP/2 (https://go.dev/issue/18138).
//
//go:noinline
func growStack(i int) byte {
	if i == 0 { // always; the frame is reserved, but not zeroed
		return 0
	}
	var frame [12 << 10]byte
	return frame[i]
}
