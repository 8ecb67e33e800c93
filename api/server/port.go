package server

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/request"
)

// sharedPort splits the connections on the client port between gRPC and net/http. It acts as gRPC's
// transport credentials and as net/http's listener. A client that offers only h2 in ALPN, and not
// http/1.1, is served by gRPC's own transport, which uses much less CPU than net/http.
type sharedPort struct {
	credentials.TransportCredentials
	config *tls.Config
	conns  chan net.Conn // connections for net/http to accept
	closed chan struct{}
	close  sync.Once
}

func newSharedPort(config *tls.Config) *sharedPort {
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if c, ok := hello.Conn.(*clientConn); ok {
			c.http = !slices.Contains(hello.SupportedProtos, "h2") || slices.Contains(hello.SupportedProtos, "http/1.1")
		}
		return nil, nil
	}
	return &sharedPort{
		TransportCredentials: credentials.NewTLS(config), config: config, conns: make(chan net.Conn),
		closed: make(chan struct{}),
	}
}

// plainHTTP matches the first five bytes of a request without TLS.
var plainHTTP = regexp.MustCompile(`^(GET /|PUT /|POST |HEAD |LIST |PATCH|DELET)`)

const useTLS = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\nThis port speaks TLS: use https:// instead of http://.\n"

// ServerHandshake implements credentials.TransportCredentials. gRPC closes the connection after an
// error.
func (p *sharedPort) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn := tls.Server(raw, p.config)
	if err := conn.Handshake(); err != nil {
		if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil &&
			plainHTTP.Match(plain.RecordHeader[:]) {
			// cannot block forever, because the handshake deadline is still set
			_, _ = io.WriteString(raw, useTLS)
		}
		return nil, nil, err
	}
	c, ok := raw.(*clientConn)
	if ok {
		c.turn.allow(turnIdle)
	}
	if !ok || !c.http {
		return conn, tlsInfo(conn), nil
	}
	c.secure = conn
	if err := c.Conn.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	select {
	case p.conns <- conn:
		return nil, nil, credentials.ErrConnDispatched
	case <-p.closed:
		return nil, nil, net.ErrClosed
	}
}

func tlsInfo(conn *tls.Conn) credentials.TLSInfo {
	return credentials.TLSInfo{State: conn.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{
		SecurityLevel: credentials.PrivacyAndIntegrity,
	}}
}

// SetDeadline does nothing if net/http serves the connection. Otherwise gRPC, which calls
// SetDeadline to clear the deadline after the handshake, would cancel net/http's header timeout.
// net/http's own deadlines still work, because it uses only SetReadDeadline and SetWriteDeadline.
func (c *clientConn) SetDeadline(t time.Time) error {
	if c.http {
		return nil
	}
	return c.Conn.SetDeadline(t)
}

// Accept implements net.Listener.
func (p *sharedPort) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (p *sharedPort) Close() error {
	p.close.Do(func() { close(p.closed) })
	return nil
}

// Addr implements net.Listener. It returns an empty address, because the connections come from
// several listeners.
func (p *sharedPort) Addr() net.Addr { return &net.TCPAddr{} }

// connKey is the context key for the *clientConn of an HTTP request.
type connKey struct{}

// unwrapConn returns the clientConn and the TLS layer of a connection that net/http serves. The TLS
// layer is nil for plain HTTP.
func unwrapConn(conn net.Conn) (_ *clientConn, secure *tls.Conn) {
	if secure, _ = conn.(*tls.Conn); secure != nil {
		conn = secure.NetConn()
	}
	return conn.(*clientConn), secure
}

// httpServer is an http.Server that can wait for its handlers to return. The node closes its store
// after the API has stopped, so no handler may still be running then.
type httpServer struct {
	http.Server
	running sync.RWMutex // read-locked by each running handler
	ended   bool
}

// newHTTPServer returns a server with the same limits that grpcOptions sets for gRPC.
func newHTTPServer(l *request.Limits, handle http.HandlerFunc) *httpServer {
	h := &httpServer{Server: http.Server{
		ReadHeaderTimeout: l.Handshake, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaders,
		DisableGeneralOptionsHandler: true, // the "OPTIONS *" handler would bypass admission control
		// Discard net/http's error log: an attacker could flood it, and its lines quote requests.
		ErrorLog: log.New(io.Discard, "", 0),
		// net/http responds to malformed requests itself. WriteTimeout stops a client from tying up
		// memory by never reading those responses. For all other requests, the handler below clears
		// the deadline, so that watch streams can stay open.
		WriteTimeout: 2 * unreadAfter,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: int(l.Streams), MaxReadFrameSize: 16 << 10,
			MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: connWindow,
			SendPingTimeout: pingAfter, PingTimeout: pingTimeout, WriteByteTimeout: pingAfter + pingTimeout,
		},
		ConnContext: func(_ context.Context, accepted net.Conn) context.Context {
			c, conn := unwrapConn(accepted)
			// Leave LocalAddr unset, which turns off gRPC's tracking of unread responses (see
			// outgoingOf). HTTP requests have their own tracking.
			return peer.NewContext(context.WithValue(gate.WithHTTP(c.open), connKey{}, c), &peer.Peer{
				Addr: c.RemoteAddr(), AuthInfo: tlsInfo(conn),
			})
		},
	}}
	h.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
		h.running.RLock()
		defer h.running.RUnlock()
		if h.ended {
			panic(http.ErrAbortHandler)
		}
		handle(w, r)
	})
	return h
}

// stop shuts the server down. It lets requests finish until ctx ends, and returns once all handlers
// have returned.
func (h *httpServer) stop(ctx context.Context) {
	if h.Shutdown(ctx) != nil {
		_ = h.Close()
	}
	h.running.Lock()
	defer h.running.Unlock()
	h.ended = true
}
