package server

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// This file limits the resources that a connection uses apart from its calls: its slot in the limit
// on open connections, and the memory for responses that the client has not read. If the client
// never reads a response, only closing the connection frees that memory.

// newClientConn wraps an accepted connection. After Limits.UnauthenticatedConnectionTimeout, the
// connection is closed if no client from the same network has authenticated.
func (s *Server) newClientConn(conn net.Conn) *clientConn {
	c := &clientConn{Conn: conn}
	c.open, c.end = context.WithCancel(context.Background())
	c.expiry = time.AfterFunc(s.limits.UnauthenticatedConnectionTimeout, func() {
		if !s.knownNetworks.Has(limit.AddrOf(conn.RemoteAddr())) {
			c.end()
			_ = conn.Close()
		}
	})
	return c
}

// clientConn is a connection from a client. A call that runs on the connection can close it.
type clientConn struct {
	net.Conn
	open context.Context // canceled by Close
	end  context.CancelFunc
	job  bool // the client has offered hizov1.JobProtocol
	http bool // net/http serves this connection; set during the handshake

	secure net.Conn // the TLS layer on top of this connection; set if net/http serves it
	expiry *time.Timer
	pace   *limit.Pacer // nil on the web port
	turn   *turn        // slot in the handshake queue; nil on the web port
	hello  []byte       // bytes of the TLS ClientHello that were read ahead; Read returns them first

	mu      sync.Mutex
	pending []pendingResponse // HTTP/2 responses that are not sent yet; holdUnread checks them periodically
}

func (c *clientConn) Read(p []byte) (int, error) {
	if len(c.hello) == 0 {
		n, err := c.Conn.Read(p)
		// Throttle disconnects too, because a large batch of jobs may exit at once.
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			c.pace.Wait()
		}
		return n, err
	}
	n := copy(p, c.hello)
	if c.hello = c.hello[n:]; len(c.hello) == 0 {
		c.hello = nil
		c.pace.Wait()
	}
	return n, nil
}

// turnOf returns the place that a call's connection holds in the TLS handshake queue, or nil if it
// has none.
func turnOf(ctx context.Context) *turn {
	if c, ok := ctx.Value(connKey{}).(*clientConn); ok {
		return c.turn
	}
	if p, ok := peer.FromContext(ctx); ok {
		if at, ok := p.LocalAddr.(connAddr); ok {
			return at.conn.turn
		}
	}
	return nil
}

func (c *clientConn) Close() error {
	c.turn.end()
	c.expiry.Stop()
	c.end()
	return c.Conn.Close()
}

// LocalAddr returns an address that also holds a pointer to the connection. This is how a call
// finds its connection, because gRPC gives handlers only the addresses.
func (c *clientConn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c} }

type connAddr struct {
	net.Addr
	conn *clientConn
}

// unreadAfter is how long a client may leave a response unread before its size counts against the
// memory limit for unread responses. Clients that read promptly are never affected by that limit.
const unreadAfter = time.Second

// outgoing is a response that is being sent. It implements mem.BufferPool in order to learn when
// gRPC has sent or dropped the response: gRPC then calls Put.
type outgoing struct {
	message proto.Message
	call    *admission
	conn    *clientConn
	timer   *time.Timer
	sent    chan bool
}

// outgoingOf wraps the response of a call in an *outgoing, which responseCodec marshals.
func outgoingOf(ctx context.Context, response any) any {
	message, isProto := response.(proto.Message)
	call, admitted := admissionOf(ctx)
	if p, ok := peer.FromContext(ctx); ok && isProto && admitted {
		if at, ok := p.LocalAddr.(connAddr); ok {
			return &outgoing{message: message, call: call, conn: at.conn, sent: make(chan bool)}
		}
	}
	return response
}

// smallResponse is the buffer size for most responses. It must exceed 1 KiB, because gRPC does not
// return smaller buffers to their pool.
const smallResponse = 2 << 10

// smallResponses is a pool of zeroed buffers of smallResponse bytes. It is cheaper than gRPC's
// default pool, which would zero a 4 KiB buffer for each response.
var smallResponses = sync.Pool{New: func() any { return new(make([]byte, 0, smallResponse)) }}

// Get implements mem.BufferPool.
func (*outgoing) Get(size int) *[]byte {
	if size > smallResponse {
		return mem.DefaultBufferPool().Get(size)
	}
	b := smallResponses.Get().(*[]byte)
	*b = (*b)[:size]
	return b
}

// Put implements mem.BufferPool.
func (o *outgoing) Put(b *[]byte) {
	o.end()
	clear(*b) // the buffer may contain a secret value
	if cap(*b) > smallResponse {
		mem.DefaultBufferPool().Put(b)
	} else {
		smallResponses.Put(b)
	}
}

// begin starts a timer for a response of `size` bytes. If the response is still unsent after
// unreadAfter, it is charged to the memory limit for unread responses.
func (o *outgoing) begin(size int) {
	o.timer = time.AfterFunc(unreadAfter, func() { o.holdSlot(callSize+size, o.sent) })
}

// end records that the response was sent or dropped.
func (o *outgoing) end() {
	o.timer.Stop()
	close(o.sent)
}

// holdSlot counts the given number of bytes against the memory limit for unread responses, until
// the response is sent or dropped. If the limit would be exceeded, it closes the connection.
func (o *outgoing) holdSlot(size int, gone <-chan bool) {
	reject := func() {
		if o.conn.open.Err() == nil {
			o.conn.end()
			o.call.stop(gate.TooManyResponses)()
			go func() { _ = o.conn.Close() }()
		}
	}
	if o.conn.open.Err() != nil {
		return
	}
	slot, ok := o.call.unread.Take(o.call.client, size, reject)
	if !ok {
		reject()
		return
	}
	defer slot.Release()
	select {
	case <-gone:
	case <-o.conn.open.Done():
	}
}

// responseCodec is the protobuf codec, extended to marshal an *outgoing.
type responseCodec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c responseCodec) Marshal(v any) (mem.BufferSlice, error) {
	o, ok := v.(*outgoing)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	b := o.Get(proto.Size(o.message))
	var err error
	if *b, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*b)[:0], o.message); err != nil {
		return nil, err
	}
	o.message = nil
	o.begin(cap(*b))
	return mem.BufferSlice{mem.NewBuffer(b, o)}, nil
}
