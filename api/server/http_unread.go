package server

import (
	"slices"
	"time"
)

// This file bounds the memory of HTTP/2 responses that clients do not read.

// pendingResponse is a response that net/http sends after its handler has returned. Nearly all are
// sent at once, so those of a connection share one timer.
type pendingResponse struct {
	ended <-chan bool // delivers once, when the stream has ended
	call  *admission
	size  int
	old   bool // holdUnread has seen it before
}

// isDone reports whether the stream has ended. It returns true only once, so the caller must then
// drop the response.
func (a pendingResponse) isDone() bool {
	select {
	case <-a.ended:
		return true
	default:
		return false
	}
}

// trackResponse counts a response as unread if it is not sent within unreadAfter.
func (c *clientConn) trackResponse(a pendingResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
	c.pending = append(slices.DeleteFunc(c.pending, pendingResponse.isDone), a)
}

// holdUnread takes a slot for each response that was already pending at its previous run.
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
