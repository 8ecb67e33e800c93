package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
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
)

// conn is a connection to one node. It tracks three things that gRPC does not expose: whether a
// request was sent, why connecting failed, and which node responds.
type conn struct {
	addr  string
	key   string // key in Client.conns
	grpc  *grpc.ClientConn
	cause atomic.Pointer[error] // error of the last failed dial or handshake
	// node name from the TLS certificate; several addresses may lead to the same node
	node  atomic.Pointer[string]
	users int // number of attempts that use the connection; guarded by Client.mu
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
	if _, ok := errors.AsType[*tls.CertificateVerificationError](e.Err); ok {
		return true
	}
	if _, ok := errors.AsType[x509.HostnameError](e.Err); ok {
		return true
	}
	return errors.Is(e.Err, ErrPin)
}

// keepalivePeriod is the interval of gRPC keepalive pings. It must not be shorter than the servers'
// keepalive enforcement policy allows.
const keepalivePeriod = 10 * time.Second

var errClosed = errors.New("the client is closed")

// maxUsersPerConn is the number of concurrent calls at which a connection takes no more streams,
// and the client opens another connection. A node accepts 128 concurrent calls per connection.
// Streams may stay open forever, so they must leave room for unary calls.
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
	// Connecting may take longer than one attempt, because a node's HSM may be slow to sign the TLS
	// handshake.
	patience := max(c.cfg.AttemptTimeout, DefaultAttemptTimeout)
	creds := handshake{TransportCredentials: credentials.NewTLS(c.tls), conn: n}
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
			MinConnectTimeout: patience,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepalivePeriod, Timeout: patience}),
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

func (c *Client) dial(ctx context.Context, addr string) (net.Conn, error) {
	if c.cfg.Dial != nil {
		return c.cfg.Dial(ctx, addr)
	}
	var d net.Dialer
	return d.DialContext(ctx, "tcp", addr)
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

// errSlow means that a connection is not established yet. Dialing continues in the background.
var errSlow = errors.New("no connection yet")

func (n *conn) connectError(otherwise error) error {
	if cause := n.cause.Load(); cause != nil {
		return &ConnectError{Addr: n.addr, Err: *cause}
	}
	return &ConnectError{Addr: n.addr, Err: otherwise}
}

// drop removes a failed connection, so that the next call dials a new one at once instead of
// waiting for gRPC's reconnect backoff. The old connection is closed only when its last call
// releases it, because a node that is shutting down still completes running calls.
func (c *Client) drop(n *conn) {
	if n.grpc.GetState() != connectivity.TransientFailure {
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

// release marks the end of one call's use of a connection. If the connection was dropped, the last
// release closes it.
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

// closeStaleConns closes unused connections to addresses that no name resolves to anymore. The
// caller must hold c.mu.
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

// A long-lived client keeps spare connections to some followers. Without them, all clients would
// connect to a new leader at the same moment. That leader would have to sign all the TLS
// handshakes, which can be slow if its key is in an HSM.
const (
	spareConnInterval = time.Second // minimum time between runs of openSpareConns, and before its first run
	maxSpareConns     = 4
)

// openSpareConns connects to some followers in the background, so that a connection is ready if one
// of them becomes the leader.
func (c *Client) openSpareConns(leader string) {
	c.mu.Lock()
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

// handshake wraps the TLS credentials of a conn, to record why the handshake failed or which node
// it reached.
type handshake struct {
	credentials.TransportCredentials
	conn *conn
}

func (h handshake) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c, info, err := h.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		h.conn.recordFailure(err)
	} else if t, ok := info.(credentials.TLSInfo); ok && len(t.State.PeerCertificates) > 0 {
		h.conn.node.Store(&t.State.PeerCertificates[0].Subject.CommonName)
	}
	return c, info, err
}

func (h handshake) Clone() credentials.TransportCredentials {
	return handshake{TransportCredentials: h.TransportCredentials.Clone(), conn: h.conn}
}
