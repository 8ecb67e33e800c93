package server

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/transport/limit"
)

// This file limits how many new connections are served at once: each waits in a queue for its turn.
// Go's scheduler has no priorities, so thousands of concurrent TLS handshakes would delay Raft's
// heartbeats until the leader lost leadership.
//
// A connection joins a queue only after its TLS ClientHello has arrived, so a client that sends
// nothing cannot block others. A turn lasts until the connection's first call has finished. Time
// spent in the queue does not count against the handshake timeout.

// Time limits for the phases of a connection's turn. If a connection exceeds a limit, it stays
// open, but the next connection in the queue gets its turn.
const (
	turnHandshake = 500 * time.Millisecond // from leaving the queue to the end of the TLS handshake
	// from the end of the handshake to the first call, which may never come
	turnIdle = 100 * time.Millisecond
	turnCall = time.Second // from the start of the first call to its end
)

// maxHello is how many bytes of a ClientHello a waiting connection may hold in memory.
const maxHello = 8 << 10

// A job that waits in a queue periodically gets a notice that this node is alive. In a long queue,
// notices are sent in larger and less frequent batches, which limits the queue to about 1,000
// writes per second.
const (
	waitersPerNotice = 400
	maxNotices       = int(hizov1.MaxQueueNoticeTime / hizov1.QueueNoticeTime)
)

// turnsPerCPU is the default number of connections of one queue that start at the same time.
const turnsPerCPU = 16

// acceptBatch is how many connections are accepted before other goroutines get to run.
const acceptBatch = 64

// connQueues holds the connections that have not begun their handshake.
type connQueues struct {
	waiting *limit.Slots
	// Each class of connection has its own queue. Operators and health probes therefore never wait
	// behind a burst of jobs. Networks with a recent login never wait behind an attack from many
	// other addresses.
	byClass map[connClass]*limit.Queue
	// pacers throttle the reads of each class, so that a burst cannot delay Raft heartbeats. The
	// queues are not enough for that, because they limit only a connection's handshake and first
	// call.
	pacers map[connClass]*limit.Pacer
}

type connClass struct{ job, known bool }

func newConnQueues(l *request.Limits, known *limit.KnownNetworks) connQueues {
	q := connQueues{waiting: limit.NewSlots(waitingLimit(l), known), byClass: make(map[connClass]*limit.Queue)}
	q.pacers = make(map[connClass]*limit.Pacer)
	turns := l.Turns
	if turns == 0 {
		turns = turnsPerCPU * max(2, runtime.GOMAXPROCS(0))
	}
	for _, class := range []connClass{{false, false}, {false, true}, {true, false}, {true, true}} {
		q.byClass[class], q.pacers[class] = limit.NewQueue(turns), limit.NewPacer()
	}
	return q
}

// waitingLimit returns how many connections may wait in the queues. It is Limits.Queued, lowered if
// necessary so that Raft and the database never run out of file descriptors.
func waitingLimit(l *request.Limits) int {
	const reserved = 2048 // file descriptors kept for the database, peers and the node's other ports
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return l.Queued
	}
	return min(l.Queued, max(256, int(min(files.Cur, 1<<30))-l.Connections-reserved))
}

// length returns the number of connections that wait for their turn.
func (q connQueues) length() (n int) {
	for _, queue := range q.byClass {
		n += queue.Waiting()
	}
	return n
}

// queuedListener accepts connections immediately, but its Accept method returns a connection only
// when that connection's turn has come.
type queuedListener struct {
	net.Listener
	s        *Server
	accepted chan acceptResult
	open     context.Context // canceled by Close
	close    context.CancelFunc
}

type acceptResult struct {
	conn net.Conn
	err  error
}

func (s *Server) newQueuedListener(inner net.Listener) *queuedListener {
	l := &queuedListener{Listener: inner, s: s, accepted: make(chan acceptResult)}
	l.open, l.close = context.WithCancel(context.Background())
	go func() {
		for n := 1; l.open.Err() == nil; n++ {
			if n%acceptBatch == 0 {
				runtime.Gosched()
			}
			conn, err := inner.Accept()
			if err != nil {
				l.deliver(acceptResult{err: err}) // the caller of Accept retries or closes the listener
				continue
			}
			go func() {
				if c := l.awaitTurn(conn); c == nil {
					_ = conn.Close()
				} else if !l.deliver(acceptResult{conn: c}) {
					_ = c.Close()
				}
			}()
		}
	}()
	return l
}

// deliver hands a result to Accept. It returns false if the listener is closed first.
func (l *queuedListener) deliver(r acceptResult) bool {
	select {
	case l.accepted <- r:
		return true
	case <-l.open.Done():
		return false
	}
}

// Accept implements net.Listener.
func (l *queuedListener) Accept() (net.Conn, error) {
	select {
	case r := <-l.accepted:
		return r.conn, r.err
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It also closes the queued connections.
func (l *queuedListener) Close() error {
	l.close()
	return l.Listener.Close()
}

// awaitTurn reads the ClientHello, and waits for the connection's turn. It returns nil if the
// connection must be closed.
func (l *queuedListener) awaitTurn(conn net.Conn) *clientConn {
	s, addr := l.s, limit.AddrOf(conn.RemoteAddr())
	ctx, cancel := context.WithCancel(l.open)
	defer cancel()
	slot, ok := s.queues.waiting.Take(addr, func() { s.countTooManyConnections(addr); cancel() })
	if !ok {
		s.countTooManyConnections(addr)
		return nil
	}
	defer slot.Release()
	keepOpen := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer keepOpen()

	_ = conn.SetDeadline(time.Now().Add(s.limits.Handshake))
	hello, err := readHello(conn)
	if err != nil || conn.SetDeadline(time.Time{}) != nil {
		return nil
	}
	// A job identifies itself with an ALPN protocol name in the ClientHello. A substring search is
	// enough, because any client may claim to be a job anyway.
	class := connClass{job: bytes.Contains(hello, []byte(hizov1.JobProtocol)), known: s.knownNetworks.Has(addr)}
	queue := s.queues.byClass[class]
	ticket := queue.Join(limit.Network(addr))
	if s.waitForAdmission(ctx, queue, ticket, conn, class.job) && keepOpen() {
		if held, ok := s.unauthenticated.connections.Hold(conn, s.countTooManyConnections); ok {
			c := s.newClientConn(held)
			c.hello, c.job, c.pace = hello, class.job, s.queues.pacers[class]
			leave := func() { c.pace.AfterBacklog(ticket.Leave) } // clients that have begun go first
			c.turn = &turn{leave: leave, timer: time.AfterFunc(turnHandshake, leave)}
			return c
		}
	}
	ticket.Leave()
	return nil
}

func (s *Server) countTooManyConnections(addr netip.Addr) {
	s.gate.CountRejected(addr, "", gate.TooManyConnections)
}

// readHello reads the first TLS record (RFC 8446, section 5.1), or its first maxHello bytes. If the
// client does not speak TLS, it returns the first five bytes.
func readHello(conn net.Conn) ([]byte, error) {
	const handshakeRecord = 22
	var header [5]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil || header[0] != handshakeRecord {
		return header[:], err
	}
	hello := make([]byte, min(len(header)+int(binary.BigEndian.Uint16(header[3:])), maxHello))
	_, err := io.ReadFull(conn, hello[copy(hello, header[:]):])
	return hello, err
}

// waitForAdmission waits for the connection's turn. It returns false if ctx ends or the client
// disconnects first. If the `notify` argument is true, it periodically tells the waiting client
// that this node is alive.
func (s *Server) waitForAdmission(
	ctx context.Context, queue *limit.Queue, ticket *limit.Ticket, conn net.Conn, notify bool,
) bool {
	hadLeader := true
	for {
		select {
		case <-ticket.Admitted():
			return true
		default:
		}
		var next <-chan time.Time
		if notify {
			// Stop sending notices if there has been no leader for longer than an election takes.
			// The client then tries another node.
			_, hasLeader := s.node.Leader()
			notices := min(1+queue.Waiting()/waitersPerNotice, maxNotices)
			if hasLeader || hadLeader {
				if _, err := io.WriteString(conn, strings.Repeat(hizov1.QueueNotice, notices)); err != nil {
					return false
				}
			}
			// Send the next notices before the client expects them, to allow for delays.
			hadLeader, next = hasLeader, time.After(time.Duration(notices)*hizov1.QueueNoticeTime*4/5)
		}
		select {
		case <-ticket.Admitted():
		case <-next:
		case <-ctx.Done():
			return false
		}
	}
}

// turn is the period in which a connection that has left the queue performs its TLS handshake and
// first call. The methods do nothing on a nil or finished turn.
type turn struct {
	leave  func()      // admits the next connection
	timer  *time.Timer // ends the turn
	called atomic.Bool // the connection has begun a call
	over   atomic.Bool // set by the end method, so that the connection's later calls need not lock the queue
}

// allow resets the turn's timer, so that the turn ends after the duration d.
func (t *turn) allow(d time.Duration) {
	if t != nil && !t.over.Load() && t.timer.Stop() {
		t.timer.Reset(d)
	}
}

// beginCall allows time for the connection's first call. Further calls do not extend the turn, or a
// client could hold it forever.
func (t *turn) beginCall() {
	if t != nil && !t.over.Load() && !t.called.Swap(true) {
		t.allow(turnCall)
	}
}

func (t *turn) end() {
	if t != nil && !t.over.Load() {
		t.over.Store(true)
		t.timer.Stop()
		t.leave()
	}
}
