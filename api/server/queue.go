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

// This file queues new connections, to limit how many start at once. Go's scheduler has no
// priorities, so thousands of concurrent TLS handshakes would delay Raft's heartbeats until the
// leader lost leadership.
//
// A connection joins a queue only after its TLS ClientHello has arrived, so a client that sends
// nothing cannot block others. When the connection leaves the queue, its "turn" begins: it counts
// as a starting connection until its first call has finished. Time spent in the queue does not
// count against the handshake timeout.

// Time limits for the phases of a connection's startup (see the type turn). A connection that
// exceeds a limit stays open, but the next connection in the queue is allowed to start.
const (
	turnHandshake = 500 * time.Millisecond // from leaving the queue to the end of the TLS handshake
	// turnIdle is the time allowed between the end of the handshake and the first call. It is
	// needed because a client may never make a call.
	turnIdle = 100 * time.Millisecond
	turnCall = time.Second // from the start of the first call to its end
)

// maxHello is how many bytes of a ClientHello a waiting connection may hold in memory.
const maxHello = 8 << 10

// While a job's connection waits in a queue, the node periodically sends it a keepalive notice. If
// the queue is long, the node writes less often and sends several notices in each write. This
// limits the queue to about 1,000 writes per second.
const (
	waitersPerNotice = 400
	maxNotices       = int(hizov1.MaxQueueNoticeTime / hizov1.QueueNoticeTime)
)

// turnsPerCPU is the default limit, per CPU, on how many connections from one queue may be starting
// at the same time.
const turnsPerCPU = 16

// acceptBatch is how many connections the accept loop accepts before it yields to other goroutines.
const acceptBatch = 64

// connQueues holds the connections that have not begun their handshake.
type connQueues struct {
	waiting *limit.Slots
	// byClass holds a separate queue for each class of connection. Operators and health probes
	// therefore never wait behind a burst of jobs. Clients from networks with a recent login never
	// wait behind an attack from many other addresses.
	byClass map[connClass]*limit.Queue
	// pacers throttle reads from the connections of each class, so that a burst of requests cannot
	// delay Raft heartbeats. The queues alone cannot prevent that, because they limit only a
	// connection's handshake and first call.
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

// length returns the total number of connections that are waiting in the queues.
func (q connQueues) length() (n int) {
	for _, queue := range q.byClass {
		n += queue.Waiting()
	}
	return n
}

// queuedListener accepts TCP connections immediately and puts them in the handshake queue. Its
// Accept method returns a connection only after the queue has admitted it.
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

// awaitTurn reads the TLS ClientHello, and waits until the handshake queue admits the connection.
// It returns nil if the connection must be closed.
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

// waitForAdmission waits until the handshake queue admits the connection. It returns false if ctx
// ends or the client disconnects first. If `notify` is true, it periodically sends the waiting
// client a keepalive notice.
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
			// Send keepalive notices only if the cluster has a leader now or had one at the
			// previous check. If the cluster has no leader for longer than an election takes, the
			// notices stop and the client tries another node.
			_, hasLeader := s.node.Leader()
			notices := min(1+queue.Waiting()/waitersPerNotice, maxNotices)
			if hasLeader || hadLeader {
				if _, err := io.WriteString(conn, strings.Repeat(hizov1.QueueNotice, notices)); err != nil {
					return false
				}
			}
			// Schedule the next keepalive notices 20% earlier than the client expects them, to
			// allow for delays.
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

// turn is a connection's permit to perform its TLS handshake and first call after it has left the
// handshake queue. Ending the turn admits the next connection. All methods do nothing if the turn
// is nil or has ended.
type turn struct {
	leave  func()      // admits the next connection
	timer  *time.Timer // ends the turn
	called atomic.Bool // the connection has begun a call
	over   atomic.Bool // set by the end method, so that the connection's later calls need not lock the queue
}

// allow resets the timer, so that the connection's permit expires after d and the next queued
// connection can start.
func (t *turn) allow(d time.Duration) {
	if t != nil && !t.over.Load() && t.timer.Stop() {
		t.timer.Reset(d)
	}
}

// beginCall gives the connection's first call up to turnCall to finish before the next queued
// connection is admitted. Later calls do not reset the timer, because a client could otherwise
// block the queue forever.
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
