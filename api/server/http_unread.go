package server

import (
	"slices"
	"time"
)

// This file bounds the HTTP/2 responses that clients do not read.

// pendingResponse is a response that net/http sends after its handler has returned. Nearly all are
// gone at once, so they share one timer of their connection.
type pendingResponse struct {
	ended <-chan bool // delivers once, when the stream has ended
	call  *admission
	size  int
	old   bool // holdUnread has seen it before
}

// gone reports whether the stream has ended. It says so only once, so the caller must then drop the
// response.
func (a pendingResponse) gone() bool {
	select {
	case <-a.ended:
		return true
	default:
		return false
	}
}

// trackResponse counts a response as unread if it is not gone within unreadAfter.
func (c *clientConn) trackResponse(a pendingResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.leaving) == 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
	c.leaving = append(slices.DeleteFunc(c.leaving, pendingResponse.gone), a)
}

// holdUnread takes a slot for each response that it finds for the second time.
func (c *clientConn) holdUnread() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var young []pendingResponse
	for _, a := range c.leaving {
		switch {
		case a.gone():
		case a.old:
			go (&outgoing{call: a.call, conn: c}).holdSlot(callSize+a.size, a.ended)
		default:
			a.old = true
			young = append(young, a)
		}
	}
	if c.leaving = young; len(young) > 0 {
		time.AfterFunc(unreadAfter/2, c.holdUnread)
	}
}
