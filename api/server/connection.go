package server

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// This file limits the resources that a connection holds apart from its calls: the connection slot,
// and unread responses. A call ends as soon as its response is queued for sending, but the response
// still uses memory. If the client never reads it, only closing the connection frees that memory.

// clientListener wraps accepted connections so that a call can close its own connection.
type clientListener struct {
	net.Listener
	s *Server
}

// Accept returns a connection that is closed after Limits.UnauthenticatedConnectionTimeout, unless
// a client from its network has authenticated by then.
func (l clientListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &clientConn{Conn: conn}
	c.open, c.end = context.WithCancel(context.Background())
	timer := time.AfterFunc(l.s.limits.UnauthenticatedConnectionTimeout, func() {
		if !l.s.knownNetworks.Has(limit.AddrOf(c.RemoteAddr())) {
			_ = c.Close()
		}
	})
	context.AfterFunc(c.open, func() { timer.Stop() })
	return c, nil
}

type clientConn struct {
	net.Conn
	open context.Context // canceled by Close
	end  context.CancelFunc
	http bool // net/http serves this connection; set during the handshake

	mu      sync.Mutex
	pending []pendingResponse // HTTP/2 responses that are not sent yet; holdUnread checks them periodically
}

func (c *clientConn) Close() error {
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

// outgoing is a response that is being sent. It acts as the mem.BufferPool of the response's
// buffer, in order to learn when the response has been sent or dropped: gRPC then calls Put.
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

// begin starts the timer after which a response of the given size in bytes counts as unread.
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
