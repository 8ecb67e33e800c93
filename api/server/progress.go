package server

import (
	"io"
	"sync"
	"time"
)

// This file lets a node and its clients tell a slow peer from a dead one.

// progressBytes is how much of a request must arrive within each Limits.RequestReadTimeout.
const progressBytes = 16 << 10

// received counts n more bytes of the request. An authenticated client gets more time as long as it
// keeps sending, so that a large request can arrive over a slow network.
func (a *admission) received(n int) {
	if a.arrived += n; a.arrived >= progressBytes && a.authenticated && a.timer.Stop() {
		a.arrived = 0
		a.timer.Reset(a.readTimeout)
	}
}

// countedBody is an HTTP request body that reports its progress to admission control.
type countedBody struct {
	io.Reader
	call *admission
}

func (b countedBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.call.received(n)
	return n, err
}

// Interim responses are sent at this interval, and at most this often for one request.
const interimInterval, maxInterim = 2 * time.Second, 60

// sendInterimResponses tells a job that the node is still working on its request, until the caller
// calls the returned function. HTTP/1.1 has no pings, so it sends "100 Continue" (RFC 9110, section
// 15.2). Python's http.client would mistake any other interim status for the final one.
func (c *clientConn) sendInterimResponses() (stop func()) {
	var mu sync.Mutex
	var timer *time.Timer
	left := maxInterim
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(interimInterval, func() {
		mu.Lock()
		defer mu.Unlock()
		if left--; left < 0 {
			return
		}
		_ = c.SetWriteDeadline(time.Now().Add(interimInterval))
		if _, err := io.WriteString(c.secure, "HTTP/1.1 100 Continue\r\n\r\n"); err == nil {
			_ = c.SetWriteDeadline(time.Time{})
			timer.Reset(interimInterval)
		}
	})
	return func() {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		left = 0
	}
}
