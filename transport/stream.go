package transport

import (
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// admitted is the byte that a Mux sends first to signal that it has accepted an incoming stream.
// The dialer needs this signal, because a TLS 1.3 client finishes its handshake before the server
// has checked the client's certificate (RFC 8446, section 4.4.4).
const admitted = 0x01

// confirmed is sent instead of the `admitted` byte if the accepting node follows it with a
// confirmation certificate for its short-lived TLS key. See delegation.go.
const confirmed = 0x02

// Stream is an authenticated TLS connection between two nodes, incoming or outgoing.
type Stream struct {
	*tls.Conn
	peer     Peer
	proto    string
	registry *registry
	expire   *time.Timer // set only on join streams
	slot     *limit.Slot // set only on join streams
}

// Peer returns the node at the other end.
func (s *Stream) Peer() Peer { return s.peer }

// Close closes the stream gracefully, by sending a TLS close_notify alert.
//
// It returns any error from tls.Conn.Close.
func (s *Stream) Close() error {
	s.unregister()
	return s.Conn.Close()
}

// abort closes the TCP connection immediately. In contrast, Close can block for seconds if the
// other node is not reading.
func (s *Stream) abort() {
	s.unregister()
	_ = s.NetConn().Close()
}

func (s *Stream) unregister() {
	s.registry.remove(s)
	s.slot.Release()
	if s.expire != nil {
		s.expire.Stop()
	}
}

var errTooManyJoiners = errors.New("too many streams from non-members; try again later")

// registry tracks all open streams, so that the streams of a removed member can be aborted.
type registry struct {
	mu       sync.Mutex
	streams  map[*Stream]struct{}
	accepted []*Stream // the streams that members have opened to this node, oldest first
	closed   bool
}

// add registers a stream. It returns net.ErrClosed if the registry is closed.
func (r *registry) add(s *Stream) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return net.ErrClosed
	}
	if r.streams == nil {
		r.streams = make(map[*Stream]struct{})
	}
	r.streams[s] = struct{}{}
	return nil
}

// accept counts a registered, incoming stream against its member's limit for that protocol. It
// returns the member's oldest streams above the limit, which the caller must abort.
func (r *registry) accept(s *Stream, most int) []*Stream {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, open := r.streams[s]; !open {
		return nil
	}
	r.accepted = append(r.accepted, s)
	same := slices.DeleteFunc(slices.Clone(r.accepted), func(other *Stream) bool {
		return other.peer.ID != s.peer.ID || other.proto != s.proto
	})
	return same[:max(0, len(same)-most)]
}

func (r *registry) remove(s *Stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.streams, s)
	r.accepted = slices.DeleteFunc(r.accepted, func(other *Stream) bool { return other == s })
}

// abort aborts the streams for which the match function returns true, and returns their number.
func (r *registry) abort(match func(*Stream) bool) int {
	r.mu.Lock()
	var picked []*Stream
	for s := range r.streams {
		if match(s) {
			picked = append(picked, s)
		}
	}
	r.mu.Unlock()
	for _, s := range picked {
		s.abort()
	}
	return len(picked)
}

func (r *registry) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.abort(func(*Stream) bool { return true })
}

// acceptQueue is a net.Listener that is fed from a channel. A Mux has one acceptQueue per stream
// protocol, plus queues for the client connections that other members forward.
type acceptQueue struct {
	addr    net.Addr
	queue   chan net.Conn
	done    chan struct{}
	once    sync.Once
	onClose func()
}

// acceptBacklog is how many streams may wait for Accept.
const acceptBacklog = 64

func newAcceptQueue(addr net.Addr, backlog int, onClose func()) *acceptQueue {
	return &acceptQueue{addr: addr, queue: make(chan net.Conn, backlog), done: make(chan struct{}), onClose: onClose}
}

var errBacklog = errors.New("the accept queue of this protocol is full")

// offer adds a connection to the queue. It never blocks, so a consumer that is slow to call Accept
// cannot delay handshakes.
func (l *acceptQueue) offer(c net.Conn) error {
	select {
	case <-l.done:
		return net.ErrClosed
	default:
	}
	select {
	case l.queue <- c:
		return nil
	default:
		return errBacklog
	}
}

func (l *acceptQueue) Accept() (net.Conn, error) {
	select {
	case <-l.done:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close closes the streams of this protocol. Other protocols are not affected.
func (l *acceptQueue) Close() error {
	l.once.Do(func() {
		close(l.done)
		l.onClose()
	})
	return nil
}

func (l *acceptQueue) Addr() net.Addr { return l.addr }
