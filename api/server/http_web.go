package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/limit"
)

// This file serves the web UI's port. Its connections and requests count against the same limits as
// those of the API port.

// WebConfig enables the web UI.
type WebConfig struct {
	// Origin is the web origin at which users reach the web UI on any node, such as
	// https://hizo.example.com:8443. It is part of what a passkey signs.
	Origin string
	// Certificate is called for each TLS handshake. If it is nil, the port serves plain HTTP, to
	// loopback clients only.
	Certificate func() (*tls.Certificate, error)
	// ReloadFailed reports whether the most recent call to Certificate failed to load the
	// certificate file. ReloadFailed may be nil.
	ReloadFailed func() bool
	// Handler returns the HTTP handler for all paths of the web UI. Requests reach that handler
	// after admission control, with their bodies already in memory.
	//
	// Handler's argument is an in-process connection to this node's gRPC methods. Each call on that
	// connection must use the context of the current HTTP request. The gRPC method sees only the
	// context's outgoing metadata.
	Handler func(grpc.ClientConnInterface) http.Handler
}

// sessionCookie is the name of the cookie that holds a browser's token. This package reads it only
// for admission control.
const sessionCookie = "__Host-hizo"

// webPort is the part of a Server that browsers talk to.
type webPort struct {
	*httpServer
	port    *sharedPort // has no TLS configuration if the port serves plain HTTP
	handler http.Handler
}

func (s *Server) newWebPort(c *WebConfig) *webPort {
	w := &webPort{
		httpServer: newHTTPServer(&s.limits, s.serveBrowser), handler: c.Handler(webConn{s}),
		port: &sharedPort{conns: make(chan net.Conn), closed: make(chan struct{})},
	}
	if c.Certificate != nil {
		// do not request a client certificate, because browsers would prompt the user to choose one
		w.port.config = &tls.Config{
			MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, NextProtos: []string{"h2", "http/1.1"},
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Certificate() },
		}
	}
	w.ConnContext = func(_ context.Context, accepted net.Conn) context.Context {
		conn, _ := unwrapConn(accepted)
		return peer.NewContext(context.WithValue(gate.WithWebOrigin(conn.open, c.Origin), connKey{}, conn),
			&peer.Peer{Addr: conn.RemoteAddr()})
	}
	return w
}

// ServeWeb serves browsers on listener until Shutdown. It needs Config.Web, and may be called for
// several listeners.
func (s *Server) ServeWeb(listener net.Listener) error {
	defer context.AfterFunc(s.ctx, func() { _ = listener.Close() })()
	bounded := s.unauthenticated.connections.Listener(s.chargeListener(listener), s.countTooManyConnections)
	for {
		conn, err := bounded.Accept()
		switch {
		case err == nil:
			go func() {
				if conn := s.newClientConn(conn); !s.web.dispatch(conn, s.limits.Handshake) {
					_ = conn.Close()
				}
			}()
		case s.ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		default: // for example, the process is out of file descriptors
			time.Sleep(100 * time.Millisecond)
		}
	}
}

// dispatch performs the TLS handshake, if any, and passes conn to net/http. It reports whether that
// succeeded.
func (w *webPort) dispatch(conn *clientConn, handshake time.Duration) bool {
	conn.http = true
	if w.port.config != nil {
		_ = conn.Conn.SetDeadline(time.Now().Add(handshake)) // fails only if the connection has ended
		_, _, err := w.port.ServerHandshake(conn)
		return errors.Is(err, credentials.ErrConnDispatched)
	}
	// Plain HTTP is for loopback clients only. Check the address, because another node may have
	// forwarded this connection from a remote client.
	if !limit.AddrOf(conn.RemoteAddr()).IsLoopback() {
		return false
	}
	select {
	case w.port.conns <- conn:
		return true
	case <-w.port.closed:
		return false
	}
}

func (s *Server) serveBrowser(w http.ResponseWriter, r *http.Request) {
	to := route{web: true, serve: func(x *exchange, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		// a GET may be an endless event stream, so cancel it when Shutdown begins
		if r.Method == http.MethodGet {
			defer context.AfterFunc(s.ctx, cancel)()
		}
		s.web.handler.ServeHTTP(x, r.WithContext(ctx))
		if !x.call.authenticated {
			s.unauthenticated.cpu.Charge(gate.ClientAddr(ctx), time.Duration(len(x.pending)>>10)*limit.CostCall)
		}
	}}
	if r.Method == http.MethodPost {
		// The body may contain a secret value, so apply the larger size limit of the Put method.
		to.method = hizov1.SecretService_Put_FullMethodName
	}
	if strings.HasPrefix(r.URL.Path, "/v1/") {
		to = noVaultRoute("this is the port of the web UI: set VAULT_ADDR to the address in vault_api.listen")
	}
	s.serveRoute(w, r, to)
}

// sessionOf converts the session cookie to the metadata that admission control reads.
func sessionOf(r *http.Request) metadata.MD {
	md := metadata.MD{}
	for _, c := range r.CookiesNamed(sessionCookie) {
		md.Append(hizov1.MetaAuthorization, "Bearer "+c.Value)
	}
	return md
}

// writeWebError writes an error response in plain text. It is used when the web UI's handler has
// not responded itself.
func writeWebError(x *exchange, err error) {
	if x.begun {
		panic(http.ErrAbortHandler) // a truncated response must not look complete
	}
	h := x.Header()
	h.Del("Content-Encoding")
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	st, code := status.Convert(err), http.StatusBadRequest
	switch {
	case apierror.From(err).Reason == hizov1.ReasonTooLarge:
		code = http.StatusRequestEntityTooLarge
	case st.Code() == codes.Unauthenticated:
		code = http.StatusForbidden
	case st.Code() == codes.ResourceExhausted, st.Code() == codes.Unavailable:
		code = http.StatusServiceUnavailable
		h.Set("Retry-After", "1")
	case st.Code() == codes.Internal:
		code = http.StatusInternalServerError
	}
	x.WriteHeader(code)
	fmt.Fprintln(x, st.Message())
}

// webConn is a localConn that does not pass the HTTP request's token on to its calls. The web UI's
// handler alone decides which calls are authenticated with the session cookie.
type webConn localConn

// Invoke implements grpc.ClientConnInterface.
func (c webConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	ctx, _ = c.s.gate.ReadToken(ctx, nil)
	return localConn(c).Invoke(ctx, method, args, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (c webConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, _ = c.s.gate.ReadToken(ctx, nil)
	return localConn(c).NewStream(ctx, desc, method, opts...)
}
