package client

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// A busy node puts new connections in a queue, and sends hizov1.QueueNotice while they wait. A
// client that gets such notices keeps waiting, because opening more connections would only add to
// the load.

// errQueued means that a node is alive but busy, and the connection is waiting in its queue.
var errQueued = errors.New("the node is busy, and the connection is still in its queue")

// noticeReader wraps a connection, and strips the queue notices that a busy node sends before the
// TLS ServerHello.
type noticeReader struct {
	net.Conn
	of       *conn
	patience time.Duration // how long the handshake may take once the notices stop

	promised time.Time // time by which the node's next queue notice is due
	passed   bool      // true once the notices have ended and TLS data has arrived
	pending  []byte    // TLS data that was read while checking for a notice; Read returns it first
}

func (r *noticeReader) Read(p []byte) (int, error) {
	for !r.passed {
		head := make([]byte, len(hizov1.QueueNotice)) // any real TLS record is longer than a queue notice
		n, err := io.ReadFull(r.Conn, head)
		if n == 0 {
			return 0, err
		}
		if string(head) != hizov1.QueueNotice {
			r.passed, r.pending = true, head[:n]
			break
		}
		wait := max(0, time.Until(r.promised)) + hizov1.QueueNoticeTime
		r.promised = time.Now().Add(min(wait, hizov1.MaxQueueNoticeTime))
		until := r.promised.Add(hizov1.QueueNoticeTime)
		r.of.queuedUntil.Store(&until)
		_ = r.SetDeadline(until.Add(r.patience))
	}
	if len(r.pending) == 0 {
		return r.Conn.Read(p)
	}
	n := copy(p, r.pending)
	r.pending = r.pending[n:]
	return n, nil
}

// isQueued reports whether the node has recently said that the connection waits in its queue.
func (n *conn) isQueued() bool {
	until := n.queuedUntil.Load()
	return until != nil && time.Now().Before(*until)
}

// stayIfQueued keeps the call at a busy node that has queued one of the connections in begun. If
// there is a queued connection, stayIfQueued selects it for the call and returns an error that
// wraps errQueued. The caller must then call awaitTurn to wait for the node.
func (k *call) stayIfQueued(begun []*conn) error {
	i := slices.IndexFunc(begun, (*conn).isQueued)
	if i < 0 || time.Now().After(k.queueDeadline) {
		return nil
	}
	for _, n := range begun {
		delete(k.tried, n.addr)
	}
	k.queued, k.current = begun[i], begun[i].addr
	k.c.mu.Lock()
	k.queued.users++
	k.c.mu.Unlock()
	return &ConnectError{Addr: k.current, Err: errQueued}
}

// awaitTurn blocks while the call's connection is waiting in a busy node's queue. It returns early
// if the connection fails or the node stops sending queue notices. It reports whether the caller
// should restart the call's timeout. The result is false if no connection was queued, ctx is done,
// or Config.QueueTimeout has expired.
func (k *call) awaitTurn(ctx context.Context) bool {
	n := k.queued
	if n == nil {
		return false
	}
	k.queued = nil
	defer k.c.release(n)
	ctx, cancel := context.WithDeadline(ctx, k.queueDeadline)
	defer cancel()
	for waiting := true; waiting && ctx.Err() == nil; {
		until := n.queuedUntil.Load()
		if until == nil {
			break
		}
		step, stop := context.WithDeadline(ctx, *until)
		waiting = n.ready(step) != nil && step.Err() != nil && n.isQueued()
		stop()
	}
	return ctx.Err() == nil
}

// suggestsOverload reports whether a connection timed out, or was accepted and then closed, as a node
// does when its queue is full. During a burst of connections, these errors may mean that the node or
// this machine is overloaded, rather than that the node is down.
func (e *ConnectError) suggestsOverload() bool {
	op, ok := errors.AsType[*net.OpError](e.Err)
	closed := errors.Is(e.Err, io.EOF) || ok && !op.Timeout() && (op.Op == "read" || op.Op == "write")
	return closed || errors.Is(e.Err, errSlow) || os.IsTimeout(e.Err)
}

// maxExcuses is how many consecutive timeouts the client may blame on CPU starvation of its own
// process. Further timeouts are blamed on the node.
const maxExcuses = 4

// `silence` decides whom to blame when a node does not respond in time: the node, or CPU starvation
// of this process.
type silence struct {
	period  time.Duration
	excuses int // how many more timeouts may be attributed to this process
}

func (c *Client) newSilence(period time.Duration) *silence {
	if c.cfg.QueueTimeout <= 0 {
		return &silence{period: period}
	}
	return &silence{period: period, excuses: maxExcuses}
}

// isOwnFault reports whether this process is so short of CPU time that a missing response may not
// be the node's fault. This can happen when the process starts many jobs at once.
func (s *silence) isOwnFault() bool {
	if s.excuses == 0 {
		return false
	}
	began := time.Now()
	runtime.Gosched() // returns after the other runnable goroutines have had their turn
	if time.Since(began) < s.period/20 {
		return false
	}
	s.excuses--
	return true
}

// mayOutwait reports whether the call should be retried after err. This is the case if err is a
// timeout and Config.QueueTimeout has not yet expired.
func (k *call) mayOutwait(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Reason == ReasonTimeout && time.Now().Before(k.queueDeadline)
}
