package server

import (
	"slices"
	"time"
)

// This file bounds the memory of HTTP/2 responses that clients do not read.

// pendingResponse is an HTTP/2 response that net/http has yet to send after the handler has
// returned.
type pendingResponse struct {
	ended <-chan bool // receives one value when the stream has ended
	call  *admission
	size  int
	old   bool // the response was already pending at the previous run of holdUnread
}

// isDone reports whether the stream has ended. It returns true only once, so the caller must then
// stop tracking the response.
func (a pendingResponse) isDone() bool {
	select {
	case <-a.ended:
		return true
	default:
		return false
	}
}

// trackResponse starts tracking a pending response. If the response is still unsent after
// unreadAfter, it is charged to the memory limit for unread responses.
func (c *clientConn) trackResponse(a pendingResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
	c.pending = append(slices.DeleteFunc(c.pending, pendingResponse.isDone), a)
}

// holdUnread runs periodically. It charges each response that has been pending since its previous
// invocation to the memory limit for unread responses.
func (c *clientConn) holdUnread() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var young []pendingResponse
	for _, a := range c.pending {
		switch {
		case a.isDone():
		case a.old:
			go (&outgoing{call: a.call, conn: c}).holdSlot(callSize+a.size, a.ended)
		default:
			a.old = true
			young = append(young, a)
		}
	}
	if c.pending = young; len(young) > 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
}
