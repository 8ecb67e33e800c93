package server

import (
	"io"
	"sync"
	"time"
)

// This file lets a node and its clients tell a slow peer from a dead one.

// progressBytes is the minimum number of request bytes that must arrive within each
// Limits.RequestReadTimeout for the read timeout to be extended.
const progressBytes = 16 << 10

// received records that n more bytes of the request have arrived. For an authenticated client, it
// resets the read timeout after every progressBytes, so that a large request can arrive over a slow
// network.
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

// interimInterval is the time between "100 Continue" responses. maxInterim is the maximum number of
// them for one request.
const interimInterval, maxInterim = 2 * time.Second, 60

// sendInterimResponses periodically tells a job that the node is still working on its request,
// until `stop` is called. HTTP/1.1 has no pings, so it sends "100 Continue" (RFC 9110, section
// 15.2). No other 1xx status works, because Python's http.client would treat it as the final
// status.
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
