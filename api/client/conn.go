package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/transport/outbound"
)

// conn is a connection to one node. It tracks three things that gRPC does not expose: whether a
// request was sent, why connecting failed, and the identity of the node at the other end.
type conn struct {
	addr  string
	key   string           // key in Client.conns
	grpc  *grpc.ClientConn // nil if http is set
	http  *httpConn
	cause atomic.Pointer[error] // error of the last failed dial or handshake
	// node name from the TLS certificate; several addresses may lead to the same node
	node atomic.Pointer[string]
	// when a call on this connection last succeeded
	succeeded atomic.Pointer[time.Time]
	users     int // number of attempts that use the connection; guarded by Client.mu

	// A busy node queues new connections, and sends hizov1.QueueNotice while they wait. queuedUntil
	// is when the latest notice for this connection expires.
	queuedUntil atomic.Pointer[time.Time]
}

// ConnectError means that a request was not sent, because the node could not be reached or could
// not prove its identity.
type ConnectError struct {
	Addr string
	Err  error
}

// Error returns the address and the cause.
func (e *ConnectError) Error() string { return fmt.Sprintf("%s: %v", e.Addr, e.Err) }

// Unwrap returns the cause.
func (e *ConnectError) Unwrap() error { return e.Err }

// failedVerification reports whether the node was reached but its TLS certificate or key was
// rejected. A retry would fail in the same way.
func (e *ConnectError) failedVerification() bool {
	_, rejected := errors.AsType[*tls.CertificateVerificationError](e.Err)
	return rejected || errors.Is(e.Err, ErrPin)
}

// verificationAdvice says what to do after failedVerification. A node outside a cluster signs its
// own certificate.
func (e *ConnectError) verificationAdvice() string {
	if v, ok := errors.AsType[*tls.CertificateVerificationError](e.Err); ok && len(v.UnverifiedCertificates) > 0 {
		if c := v.UnverifiedCertificates[0]; bytes.Equal(c.RawIssuer, c.RawSubject) {
			return "its certificate is self-signed, as on a node that is not initialized, " +
				"or has not joined and been approved"
		}
	}
	return "check that --cacert is the CA of this cluster and that the address is right"
}

// keepalivePeriod is the interval of gRPC keepalive pings. It must not be shorter than the servers'
// keepalive enforcement policy allows.
const keepalivePeriod = 10 * time.Second

var errClosed = errors.New("the client is closed")

// maxUsersPerConn limits the calls on one connection: once a connection has this many, new streams
// use another connection. The value is half of the server's limit of 128 calls per connection, so
// that long-lived streams leave room for unary calls.
const maxUsersPerConn = 64

// conn returns the connection to addr, creating it if needed. A stream gets an additional
// connection if the existing ones have maxUsersPerConn calls each. The caller must release the
// connection.
func (c *Client) conn(addr string, stream bool) (*conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClosed
	}
	key := addr
	for i := 2; stream && c.conns[key] != nil && c.conns[key].users >= maxUsersPerConn; i++ {
		key = fmt.Sprintf("%s#%d", addr, i)
	}
	if n, ok := c.conns[key]; ok {
		n.users++
		return n, nil
	}
	n := &conn{addr: addr, key: key, users: 1}
	creds := handshake{TransportCredentials: credentials.NewTLS(c.tls), client: c, conn: n}
	cc, err := grpc.NewClient("passthrough:///"+addr,
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			d, err := c.dial(ctx, addr)
			if err != nil {
				n.recordFailure(err)
			}
			return d, err
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: c.cfg.BackoffBase, Multiplier: 1.6, Jitter: 0.2, MaxDelay: c.cfg.BackoffMax,
			},
			MinConnectTimeout: 2*c.connectTimeout() + c.cfg.QueueTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepalivePeriod, Timeout: c.connectTimeout()}),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(), // this package does its own retries, because gRPC can't know which are safe
		grpc.WithUserAgent(c.cfg.UserAgent),
	)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	n.grpc = cc
	c.conns[key] = n
	return n, nil
}

// connectTimeout returns the timeout for dialing and for the TLS handshake. Waiting in a busy
// node's queue does not count against it.
func (c *Client) connectTimeout() time.Duration {
	return max(c.cfg.ConnectTimeout, DefaultConnectTimeout)
}

func (c *Client) dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.connectTimeout())
	defer cancel()
	if c.cfg.Dial != nil {
		return c.cfg.Dial(ctx, addr)
	}
	return outbound.Dial(ctx, c.route(c.nameOf(addr)), addr)
}

// route decides whether to connect to a node directly or through a proxy. The name is HOST:PORT,
// before DNS resolution. If no address in Config.Addrs needs a proxy, route always chooses a direct
// connection. This way, a leader address learned from a redirect does not have to be listed in
// NO_PROXY.
func (c *Client) route(name string) outbound.Route {
	if !slices.ContainsFunc(c.cfg.Addrs, func(a string) bool { return outbound.HTTPS.For(a) != outbound.Direct }) {
		return outbound.Direct
	}
	return outbound.HTTPS.For(name)
}

func (n *conn) recordFailure(err error) { n.cause.Store(&err) }

// same reports whether two connections are known to lead to the same node.
func (n *conn) same(other *conn) bool {
	a, b := n.node.Load(), other.node.Load()
	return n.addr == other.addr || a != nil && b != nil && *a != "" && *a == *b
}

// ready waits until the node is connected and has proved its identity. Its error is a
// *ConnectError.
func (n *conn) ready(ctx context.Context) error {
	if n.http != nil {
		select {
		case <-n.http.connected:
		case <-ctx.Done():
			return n.connectError(errSlow)
		}
		if n.http.tls == nil {
			return n.connectError(errClosed)
		}
		return nil
	}
	n.grpc.Connect()
	for {
		state := n.grpc.GetState()
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.TransientFailure, connectivity.Shutdown:
			return n.connectError(errClosed)
		case connectivity.Idle:
			n.grpc.Connect()
		}
		if !n.grpc.WaitForStateChange(ctx, state) {
			return n.connectError(errSlow)
		}
	}
}

// isReady reports whether the ready method would return nil at once.
func (n *conn) isReady() bool {
	if n.http == nil {
		return n.grpc.GetState() == connectivity.Ready
	}
	select {
	case <-n.http.connected:
		return n.http.tls != nil
	default:
		return false
	}
}

// invoke sends one request over a connection that is ready, and returns the response's header.
func (n *conn) invoke(
	ctx context.Context, k *call, args, reply any, opts []grpc.CallOption,
) (header metadata.MD, err error) {
	if n.http != nil {
		return n.http.invoke(ctx, 2*k.c.connectTimeout(), k.c.cfg.UserAgent, k.method, args, reply)
	}
	err = n.grpc.Invoke(ctx, k.method, args, reply, append(slices.Clip(opts), grpc.Header(&header))...)
	if err == nil {
		n.succeeded.Store(new(time.Now()))
	}
	return header, err
}

// errSlow means that a connection is not established yet. Dialing continues in the background.
var errSlow = errors.New("no connection yet")

func (n *conn) connectError(otherwise error) error {
	if cause := n.cause.Load(); cause != nil {
		return &ConnectError{Addr: n.addr, Err: *cause}
	}
	return &ConnectError{Addr: n.addr, Err: otherwise}
}

// drop removes a failed connection, so that the next call redials without waiting for gRPC's
// reconnect backoff. Calls that still use the old connection can finish. It is closed when the last
// of them releases it.
func (c *Client) drop(n *conn) {
	if n.grpc == nil || n.grpc.GetState() != connectivity.TransientFailure {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conns[n.key] == n {
		delete(c.conns, n.key)
		c.dropped[n] = struct{}{}
	}
}

// replaceConn makes the next call to addr use a new connection. Running calls continue on the old
// one.
func (c *Client) replaceConn(addr string) {
	c.mu.Lock()
	n := c.conns[addr]
	if n != nil {
		delete(c.conns, addr)
		c.dropped[n] = struct{}{}
		n.users++
	}
	c.mu.Unlock()
	if n != nil {
		c.release(n)
	}
}

// release decrements the connection's reference count. If the connection has been dropped and is
// now unused, release closes it.
func (c *Client) release(n *conn) {
	c.mu.Lock()
	n.users--
	_, done := c.dropped[n]
	if done = done && n.users == 0; done {
		delete(c.dropped, n)
	}
	c.mu.Unlock()
	if done {
		_ = n.grpc.Close()
	}
}

// closeStaleConns closes idle connections whose address no longer belongs to any known host name.
// The caller must hold c.mu.
func (c *Client) closeStaleConns() {
	for key, n := range c.conns {
		if n.users > 0 || n.addr == c.leader || slices.ContainsFunc(c.names, func(m *name) bool {
			return slices.Contains(m.addrsOf(), n.addr)
		}) {
			continue
		}
		delete(c.conns, key)
		delete(c.health, n.addr)
		_ = n.grpc.Close()
	}
}

// A long-lived client keeps spare connections to some followers. This avoids a burst of TLS
// handshakes when a follower becomes the leader. Handshakes can be slow if the node's key is in an
// HSM.
const (
	spareConnInterval = time.Second // minimum time between runs of openSpareConns, and before its first run
	maxSpareConns     = 4
)

// openSpareConns connects to some followers in the background, so that a connection is ready if one
// of them becomes the leader.
func (c *Client) openSpareConns(leader string) {
	c.mu.Lock()
	if c.sparesOpened.IsZero() { // open no spares on the first call, because the client may be short-lived
		c.sparesOpened = time.Now()
	}
	due := !c.pinned && time.Since(c.sparesOpened) >= spareConnInterval
	if due {
		c.sparesOpened = time.Now()
	}
	c.mu.Unlock()
	if !due {
		return
	}
	left := maxSpareConns
	for _, addr := range c.candidates() {
		if addr == leader || left == 0 || c.suspended(addr) {
			continue
		}
		left--
		n, err := c.conn(addr, false)
		if err != nil {
			return
		}
		n.grpc.Connect() // no-op unless the connection is idle
		c.drop(n)        // if the connection has failed, discard it so that the next run redials
		c.release(n)
	}
}

// handshake wraps the TLS credentials of a connection. It records the node's name if the TLS
// handshake succeeds, and the error if it fails.
type handshake struct {
	credentials.TransportCredentials
	client *Client
	conn   *conn
}

func (h handshake) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c, info, err := h.TransportCredentials.ClientHandshake(ctx, authority, h.client.beginHandshake(h.conn, raw))
	secure, _ := info.(credentials.TLSInfo)
	h.conn.endHandshake(raw, secure.State, err)
	if err == nil {
		// Close the connection if the server's HTTP/2 settings do not arrive in time. gRPC's own
		// timeout is too long for this, because it includes Config.QueueTimeout.
		time.AfterFunc(h.client.connectTimeout(), func() {
			if ctx.Err() == nil { // gRPC cancels ctx once it is connected
				_ = raw.Close()
			}
		})
	}
	return c, info, err
}

// beginHandshake sets the deadline for a TLS handshake, and returns the connection on which to
// perform the handshake.
func (c *Client) beginHandshake(n *conn, raw net.Conn) net.Conn {
	_ = raw.SetDeadline(time.Now().Add(c.connectTimeout()))
	if c.cfg.QueueTimeout <= 0 && n.http == nil {
		return raw
	}
	return &noticeReader{Conn: raw, of: n, patience: c.connectTimeout()}
}

// endHandshake records the result of a TLS handshake.
func (n *conn) endHandshake(raw net.Conn, state tls.ConnectionState, err error) {
	_ = raw.SetDeadline(time.Time{})
	if err != nil {
		n.queuedUntil.Store(nil)
		n.recordFailure(err)
	} else if len(state.PeerCertificates) > 0 {
		n.node.Store(&state.PeerCertificates[0].Subject.CommonName)
	}
}

func (h handshake) Clone() credentials.TransportCredentials {
	return handshake{TransportCredentials: h.TransportCredentials.Clone(), client: h.client, conn: h.conn}
}
