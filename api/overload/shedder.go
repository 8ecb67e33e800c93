// Package overload keeps a node's goodput high when clients send more calls than it can serve.
//
// Without a limit, calls would wait longer and longer, until each one timed out just before it was
// served. So the node rejects calls when most calls are slow (Shedder). A rejection costs CPU time
// too, so a client that gets rejections sends fewer calls at once (Window). Together they work like
// TCP's congestion control (RFC 5681, section 3.1).
package overload

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/limit"
)

// IsLongPoll reports whether a unary method may block until something changes. The duration of a
// long poll says nothing about the node's load, so long polls should bypass both Shedder and
// Window.
func IsLongPoll(method string) bool {
	return method == hizov1.UpstreamService_AwaitUpstream_FullMethodName ||
		method == hizov1.RotationService_Get_FullMethodName
}

const (
	slowCall    = 500 * time.Millisecond // a call that takes longer counts as slow
	interval    = 250 * time.Millisecond // how often the Shedder adjusts its limit
	quietPeriod = 5 * time.Second        // an overload is over after this time without a rejection

	// Bounds of the Shedder's limit on concurrent calls.
	minCalls, maxCalls = 128, 16384
	// reservedCalls is how many concurrent calls each principal may make even if the limit is
	// reached. One busy principal therefore cannot lock out the others.
	reservedCalls = 4
	// pacedCalls is a threshold. Once this many calls are running, each new call must first wait in
	// the Shedder's pacer.
	pacedCalls = 64
)

// Shedder limits the concurrent calls of a node. It lowers the limit while most calls take longer
// than half a second, and raises it otherwise. It never cancels a call that it has admitted. It is safe
// for concurrent use.
type Shedder struct {
	pacer *limit.Pacer

	mu         sync.Mutex
	limit      int
	running    int
	principals map[string]int // running calls by principal

	rejected   time.Time // when the limit last caused a rejection
	since      time.Time // start of the current interval
	slow, fast int       // calls that have finished in the current interval
}

// NewShedder returns a Shedder whose limit is at its maximum.
func NewShedder() *Shedder {
	return &Shedder{pacer: limit.NewPacer(), limit: maxCalls, principals: make(map[string]int)}
}

// Admit reports whether the node should serve a call. If so, the caller must call `done` when the
// call has finished, with `finished` set to true. To free the slot of a call that continues, pass
// false: the call then counts as neither fast nor slow. While many calls are running, Admit paces
// the start of new calls, so that serving them cannot delay Raft's heartbeats.
func (s *Shedder) Admit(ctx context.Context, principal string) (done func(finished bool), ok bool) {
	s.mu.Lock()
	reserved, running := s.principals[principal] < reservedCalls, s.running
	if running >= s.limit && !reserved {
		s.rejected = time.Now()
		s.mu.Unlock()
		return nil, false
	}
	s.running++
	s.principals[principal]++
	s.mu.Unlock()
	began := time.Now()
	if running >= pacedCalls && !reserved {
		// Reject a call that has waited too long in the pacer, because it would probably time out
		// while being served.
		if s.pacer.Wait(); ctx.Err() != nil || time.Since(began) > 2*slowCall {
			s.release(principal, began, true)
			return nil, false
		}
	}
	return func(finished bool) { s.release(principal, began, finished) }, true
}

// Running returns the number of admitted calls that have not finished.
func (s *Shedder) Running() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running
}

// release frees the slot of a call. If the call has finished, its duration adjusts the limit.
func (s *Shedder) release(principal string, began time.Time, finished bool) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	if s.principals[principal]--; s.principals[principal] == 0 {
		delete(s.principals, principal)
	}
	if !finished {
		return
	}
	if now.Sub(began) > slowCall {
		s.slow++
	} else {
		s.fast++
	}
	elapsed := now.Sub(s.since)
	if elapsed < interval {
		return
	}
	switch {
	case s.slow > s.fast:
		// Estimate how many calls the node can finish within slowCall, and use that as the limit.
		// The estimate is noisy, so lower the limit by at most a quarter at a time.
		estimate := (s.slow + s.fast) * int(slowCall.Milliseconds()) / int(elapsed.Milliseconds())
		s.limit = max(minCalls, min(s.limit, max(estimate, min(s.limit, s.running)*3/4)))
	case now.Sub(s.rejected) > quietPeriod:
		s.limit = maxCalls
	default:
		s.limit = min(maxCalls, s.limit+s.limit/16)
	}
	s.since, s.slow, s.fast = now, 0, 0
}
