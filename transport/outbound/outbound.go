// Package outbound opens all of Hizo's outgoing connections, except those between nodes. Dial
// decides whether a connection uses a forward proxy. Transport is Hizo's only HTTP client. It
// limits how much memory a remote server can make this process use. LimitConn provides the same
// limit for the drivers of other protocols. The check in tools/importrule rejects code that uses
// any other dialer or HTTP client. The exception is UseDial, which sets no limit on responses.
package outbound

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

var (
	// ErrTooLarge is returned when a read exceeds the size limit of a response or a connection.
	ErrTooLarge = errors.New("the response exceeds the size limit")
	// ErrBusy is returned if the limit on concurrent requests is reached. The request was either
	// not started, or was canceled to make room for a request to another destination.
	ErrBusy = errors.New("too many outgoing requests are in progress")
)

const (
	defaultMaxBody = 1 << 20  // bytes
	maxHeader      = 16 << 10 // bytes

	// maxRequests limits the concurrent requests of the whole process. maxRequestsEach limits those
	// to one host and port.
	maxRequests, maxRequestsEach = 256, 64
	// maxRelayed and maxRelayedEach limit concurrent requests with Config.Relay, in total and per
	// host and port. Each such request is made on behalf of a connection from a local job.
	maxRelayed, maxRelayedEach = 32 << 10, 16 << 10
)

// These pools limit the concurrent requests of all transports together. If a pool is full, the
// oldest request to the destination with the most requests is canceled. Destinations that hang
// therefore cannot starve the others.
var (
	requests = limit.NewPool(maxRequests, maxRequestsEach)
	relayed  = limit.NewPool(maxRelayed, maxRelayedEach)
)

// Config configures a Transport. The zero value is valid.
type Config struct {
	TLS *tls.Config // nil trusts the system's CAs
	// Dial opens connections. If it is nil, the package-level Dial function is used. It is called
	// with the route HTTPS for https URLs, and with Direct for http URLs.
	Dial DialFunc
	// Public sends requests for http URLs through the proxy in HTTP_PROXY. The proxy can read those
	// requests, so set Public only if they carry no credential. Do not combine Public with the Dial
	// field, because the proxied requests would bypass that function's checks.
	Public bool
	// KeepAlive reuses connections. Idle ones are closed after 30 s, or by CloseIdleConnections.
	KeepAlive     bool
	HeaderTimeout time.Duration // time allowed for the response's headers; 0 leaves it to the context
	MaxBody       int64         // maximum size of a response body in bytes; 0 selects 1 MiB

	// IsDownload, if set, reports whether the caller streams the response to a request instead of
	// keeping it in memory. MaxBody does not apply to such a response if its status is 200 or 206.
	IsDownload func(*http.Request) bool
	// Relay configures the Transport for use in a proxy that streams all responses to its own
	// client. Response bodies then have no size limit, headers may have up to 256 KiB, and HTTP/2
	// is enabled. The requests have a separate, higher concurrency limit. The body of a 101
	// (Switching Protocols) response is also an io.Writer.
	Relay bool
}

// Transport is an http.RoundTripper that limits the size of each response and the number of
// concurrent requests. It follows no redirects. It decompresses nothing, so the limits apply to
// the bytes that the caller reads. It is safe for concurrent use.
type Transport struct {
	config Config
	slots  *limit.Pool
	base   *http.Transport
}

// New returns a Transport. Connecting and the TLS handshake each have a timeout of 30 s.
func New(c Config) *Transport {
	t := &Transport{config: c, slots: requests, base: &http.Transport{
		TLSClientConfig: c.TLS, TLSHandshakeTimeout: 30 * time.Second, ResponseHeaderTimeout: c.HeaderTimeout,
		DisableKeepAlives: !c.KeepAlive, IdleConnTimeout: 30 * time.Second,
		DisableCompression: true, MaxResponseHeaderBytes: maxHeader,
	}}
	if c.Public {
		t.base.Proxy = publicProxy
	}
	if c.Relay {
		t.slots, t.base.ForceAttemptHTTP2, t.base.MaxIdleConnsPerHost = relayed, true, 64
		t.base.MaxResponseHeaderBytes = 256 << 10
	}
	if c.Dial == nil {
		c.Dial = Dial
	}
	// net/http continues a dial even after its request is canceled, so the dial needs its own
	// timeout.
	t.base.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, t.base.TLSHandshakeTimeout)
		defer cancel()
		return c.Dial(ctx, ctx.Value(routeKey{}).(Route), address)
	}
	return t
}

// RoundTrip sends one request. The request counts toward the concurrency limit until the response
// body is closed or the request's context ends. If the limit is reached, RoundTrip returns ErrBusy
// and sends nothing. Reading more than Config.MaxBody bytes of the body fails with ErrTooLarge.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(withRoute(r.Context(), r))
	who := limit.Client{{Name: strings.ToLower(r.URL.Host)}}
	if list := AllowlistOf(ctx); !list.Unrestricted { // all servers of a delegated vault count as one
		who = limit.Client{{Name: "vault/" + list.Vault}, who[0]}
	}
	slot, ok := t.slots.Take(who, 1, func() { cancel(ErrBusy) })
	if !ok {
		cancel(nil)
		if r.Body != nil {
			_ = r.Body.Close() // required of every RoundTripper
		}
		return nil, ErrBusy
	}
	stop := context.AfterFunc(ctx, slot.Release)
	release := func() {
		stop()
		slot.Release()
		cancel(nil)
	}
	var responded atomic.Bool
	trace := &httptrace.ClientTrace{GotFirstResponseByte: func() { responded.Store(true) }}
	response, err := t.base.RoundTrip(r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		release()
		// net/http quotes a malformed response, which could echo a credential of the request.
		if responded.Load() && strings.Contains(err.Error(), `"`) {
			err = errors.New("the response is not valid HTTP")
		}
		return nil, err
	}
	b := &body{Reader: response.Body, closer: response.Body, release: release}
	succeeded := response.StatusCode == http.StatusOK || response.StatusCode == http.StatusPartialContent
	if download := succeeded && t.config.IsDownload != nil && t.config.IsDownload(r); !download && !t.config.Relay {
		b.Reader = &limitedReader{from: response.Body, left: cmp.Or(t.config.MaxBody, defaultMaxBody)}
	}
	if conn, ok := response.Body.(io.Writer); ok && t.config.Relay { // the status is 101
		context.AfterFunc(ctx, func() { _ = b.closer.Close() }) // net/http no longer watches the context
		response.Body = struct {
			io.ReadCloser
			io.Writer
		}{b, conn}
		return response, nil
	}
	response.Body = b
	return response, nil
}

// Client returns an HTTP client for libraries that take no http.RoundTripper. It follows no
// redirects. The timeout applies to each request, including the response body.
func (t *Transport) Client(timeout time.Duration) *http.Client {
	return &http.Client{
		Transport: t, Timeout: timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// UseDial makes a library's own HTTP transport connect with Dial. Only port 443 uses a proxy, so a
// metadata server never does. The size of responses is not limited, so use it only where a library
// accepts no Transport, and the administrator chooses the server.
func UseDial(t *http.Transport) {
	t.Proxy = nil
	t.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		if strings.HasSuffix(address, ":443") {
			return Dial(ctx, HTTPS, address)
		}
		return Dial(ctx, Direct, address)
	}
}

// CloseIdleConnections closes the connections that Config.KeepAlive has kept open.
func (t *Transport) CloseIdleConnections() { t.base.CloseIdleConnections() }

// body wraps a response body. Closing it frees the request's slot in the pool that limits
// concurrent requests.
type body struct {
	io.Reader
	closer  io.Closer
	release func()
}

func (b *body) Close() error {
	defer b.release()
	return b.closer.Close()
}

// limitedReader is like io.LimitedReader, but fails with ErrTooLarge instead of truncating.
type limitedReader struct {
	from io.Reader
	left int64 // negative once the limit is exceeded
}

func (l *limitedReader) Read(p []byte) (int, error) {
	if l.left < 0 {
		return 0, ErrTooLarge
	}
	n, err := l.from.Read(p[:min(int64(len(p)), l.left+1)])
	if l.left -= int64(n); l.left < 0 {
		return n - 1, ErrTooLarge
	}
	return n, err
}

// LimitConn returns a connection from which at most maxBytes can be read in total. Reading more
// fails with ErrTooLarge.
func LimitConn(conn net.Conn, maxBytes int64) net.Conn {
	return &limitedConn{conn, limitedReader{from: conn, left: maxBytes}}
}

type limitedConn struct {
	net.Conn
	in limitedReader
}

func (c *limitedConn) Read(p []byte) (int, error) { return c.in.Read(p) }

// WithWriteTimeout returns a connection on which each write fails if it takes longer than `timeout`.
func WithWriteTimeout(conn net.Conn, timeout time.Duration) net.Conn {
	return timeoutConn{conn, timeout}
}

type timeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (c timeoutConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
