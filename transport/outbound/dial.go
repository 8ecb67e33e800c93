package outbound

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"time"

	"golang.org/x/net/http/httpproxy"
	"golang.org/x/net/proxy"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Route names the environment variable that selects the forward proxy of a connection. The
// lowercase form of a variable takes precedence, as in curl and Python. The variable's value is
// [SCHEME://][USER:PASSWORD@]HOST[:PORT], with the scheme http (the default), https, socks5 or
// socks5h.
//
// An unencrypted connection that may carry a credential must use Direct, because a proxy could read
// the credential.
type Route string

// These are the routes. If a route's variable is not set, it does not fall back to another
// variable. In particular, database connections must not use HTTPS_PROXY. Other database clients
// ignore that variable, so few sites list their databases in NO_PROXY.
const (
	Direct   Route = ""
	HTTPS    Route = "HTTPS_PROXY" // HTTP and gRPC over TLS
	OtherTLS Route = "ALL_PROXY"   // other protocols over TLS, such as PostgreSQL and syslog
	Public   Route = "HTTP_PROXY"  // HTTP and gRPC without TLS, if they carry no credential
)

// IfTLS returns r for a connection that uses TLS. If config is nil, the connection is not
// encrypted, and IfTLS returns Direct.
func (r Route) IfTLS(config *tls.Config) Route {
	if config == nil {
		return Direct
	}
	return r
}

var (
	hostName = lazyregexp.New(`^[\w.-]+$`)
	// localName matches host names that a proxy could resolve to its own host. These are localhost
	// (RFC 6761, section 6.3), and numeric hosts such as 127.1 and 0x7f000001. Go does not parse
	// the numeric forms as IP addresses, but a proxy's resolver may (inet_aton).
	localName = lazyregexp.New(`(?i)(^|\.)(localhost|\d+|0x[\da-f]*)\.?$`)
)

// For returns r if a connection to address (HOST:PORT) should use r's proxy, and Direct otherwise.
// Loopback addresses and the hosts in NO_PROXY are reached directly. NO_PROXY has the syntax of
// package httpproxy.
//
// For does not resolve the host before comparing it with NO_PROXY. A caller that resolves names
// itself must therefore pass the name, not the IP address.
func (r Route) For(address string) Route {
	host, _, err := net.SplitHostPort(address)
	if r == Direct || err != nil || getenv(string(r)) == "" {
		return Direct
	}
	if ip, err := netip.ParseAddr(host); err == nil && (ip.Zone() != "" || ip.IsUnspecified()) ||
		err != nil && (!hostName().MatchString(host) || localName().MatchString(host)) {
		return Direct
	}
	choose := (&httpproxy.Config{HTTPSProxy: "any", NoProxy: getenv("NO_PROXY")}).ProxyFunc()
	if chosen, _ := choose(&url.URL{Scheme: "https", Host: address}); chosen == nil { // fails only for http
		return Direct
	}
	return r
}

func getenv(name string) string { return cmp.Or(os.Getenv(strings.ToLower(name)), os.Getenv(name)) }

var proxyPorts = map[string]string{"http": "80", "https": "443", "socks5": "1080", "socks5h": "1080"}

// proxyURL parses the proxy URL in the route's environment variable. The returned URL always
// includes a port.
func (r Route) proxyURL() (*url.URL, error) {
	text := strings.TrimSpace(getenv(string(r)))
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	// Reject a URL with a path, query or fragment. That part is probably the rest of a password
	// with unescaped characters, so the error must not quote the URL.
	u, err := url.Parse(strings.TrimSuffix(text, "/"))
	if err != nil || proxyPorts[u.Scheme] == "" || u.Hostname() == "" || u.Path+u.RawQuery+u.Fragment != "" {
		return nil, &ProxyError{r, "write its URL as http://USER:PASSWORD@HOST:PORT, with the password percent-encoded"}
	}
	u.Host = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), proxyPorts[u.Scheme]))
	return u, nil
}

// ProxyError means that a connection through a forward proxy could not be opened. The error
// contains neither the proxy's password nor any text that the proxy sent.
type ProxyError struct {
	route Route
	cause string
}

// Error returns a message with the proxy's environment variable, the cause of the failure, and a
// hint on how to bypass the proxy.
func (e *ProxyError) Error() string {
	return fmt.Sprintf("the proxy in %s failed: %s; to connect directly, add the host to NO_PROXY", e.route, e.cause)
}

// DialFunc opens a TCP connection to address (HOST:PORT). It connects through the route's proxy, or
// directly if Route.For returns Direct for the address. If the proxy fails, the error is a
// *net.OpError that wraps a *ProxyError.
type DialFunc func(ctx context.Context, route Route, address string) (net.Conn, error)

// Dial is the default DialFunc. It connects to any address that the context's Allowlist allows.
func Dial(ctx context.Context, route Route, address string) (net.Conn, error) {
	return dial(ctx, route, address, nil)
}

// dial opens a connection if both the context's Allowlist and the `guard` function allow the
// address. `guard` may be nil.
func dial(
	ctx context.Context, route Route, address string, guard func(context.Context, netip.Addr) error,
) (net.Conn, error) {
	list := AllowlistOf(ctx)
	check := func(ctx context.Context, ip netip.Addr) error {
		if err := list.checkIP(address, ip); err != nil || guard == nil {
			return err
		}
		return guard(ctx, ip)
	}
	unchecked := list.Unrestricted && guard == nil
	route = route.For(address)
	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: tunnelAddr{route, address}, Err: cmp.Or(ctx.Err(), err)}
	}
	switch {
	case !list.mayAllow(address):
		return fail(list.lacks(address))
	case route == Direct && unchecked:
		return connect(ctx, address, nil)
	case route == Direct:
		conn, err := connect(ctx, address, check)
		if dns, ok := errors.AsType[*net.DNSError](err); ok && !list.Unrestricted && !list.hasServer(address) {
			denied := list.lacks(address) // do not reveal which names exist, or the name server
			denied.Unresolved = !dns.IsNotFound && denied.Missing != nil
			return fail(denied)
		}
		return conn, err
	}
	to := address
	if !list.Unrestricted && !list.hasServer(address) {
		// The allowlist allows this server by IP address, not by name. Resolve the name here and
		// give the proxy the checked IP address, because the proxy could resolve the name
		// differently.
		var err error
		if to, err = list.resolve(ctx, address); err != nil {
			return fail(err)
		}
	}
	if host, _, _ := net.SplitHostPort(to); !unchecked { // For has parsed the address
		found, _ := lookup(ctx, host) // see Guarded for names that do not resolve
		for _, ip := range found {
			if err := check(ctx, ip.Unmap()); err != nil {
				return fail(err)
			}
		}
	}
	conn, err := openTunnel(ctx, route, to)
	if err != nil {
		return fail(err)
	}
	return &tunnel{conn, tunnelAddr{route, to}}, nil
}

// Redial opens another connection to the same server by the same route. remote is the RemoteAddr
// of a connection from Dial.
func Redial(ctx context.Context, remote net.Addr) (net.Conn, error) {
	to, _ := remote.(tunnelAddr) // the zero value has the route Direct
	return Dial(ctx, to.route, remote.String())
}

// KeepName is a resolver function that returns the host name unresolved. Use it with database
// drivers that would otherwise resolve the name before dialing. Dial resolves it instead, or passes
// it to a forward proxy.
func KeepName(_ context.Context, host string) ([]string, error) { return []string{host}, nil }

// lookupTimeout is the timeout for DNS lookups. It is short, because in a network that uses a
// proxy, queries for external names may hang.
const lookupTimeout = 3 * time.Second

// lookup returns the IP addresses of a host. It returns no error if the host does not exist.
func lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	found, err := Lookup(ctx, host)
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return nil, nil
	}
	return found, err
}

// Guarded returns a DialFunc like Dial that connects only to IP addresses for which check returns
// nil. It protects against server-side request forgery (SSRF). The proxy's address is not checked.
//
// A direct connection checks the IP address that it is about to dial, so DNS rebinding has no
// effect. With a proxy, the proxy resolves the name. The DialFunc then checks all IP addresses to
// which the name resolves locally. If the name does not resolve locally, it is passed to the proxy
// unchecked, because in many networks only the proxy can resolve external names.
func Guarded(check func(context.Context, netip.Addr) error) DialFunc {
	return func(ctx context.Context, route Route, address string) (net.Conn, error) {
		return dial(ctx, route, address, check)
	}
}

// tunnel is a connection through a proxy. Its RemoteAddr is the server's, not the proxy's.
type tunnel struct {
	net.Conn
	to tunnelAddr
}

func (t *tunnel) RemoteAddr() net.Addr { return t.to }

type tunnelAddr struct {
	route   Route
	address string
}

func (tunnelAddr) Network() string  { return "tcp" }
func (a tunnelAddr) String() string { return a.address }

// openTunnel asks the route's proxy for a connection to address. It does not use the proxy support
// of net/http. That support would apply the destination's TLS settings (CA, server name and client
// certificate) to an HTTPS proxy too.
func openTunnel(ctx context.Context, route Route, address string) (conn net.Conn, err error) {
	u, err := route.proxyURL()
	if err != nil {
		return nil, err
	}
	switch u.Scheme {
	case "http", "https":
		if conn, err = connect(ctx, u.Host, nil); err == nil && u.Scheme == "https" {
			conn = tls.Client(conn, &tls.Config{ServerName: u.Hostname()}) // the first write does the handshake
		}
	default:
		var socks proxy.Dialer
		if socks, err = proxy.FromURL(u, new(directDialer)); err == nil {
			conn, err = socks.(proxy.ContextDialer).DialContext(ctx, "tcp", address)
		}
	}
	if err == nil && strings.HasPrefix(u.Scheme, "http") {
		stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
		if err = requestTunnel(conn, u.User, address); !stop() {
			err = ctx.Err()
		}
		if err != nil {
			_ = conn.Close()
		}
	}
	if err != nil {
		// Do not wrap err. Callers would mistake the proxy's certificate error or connection reset
		// for an error from the destination server.
		return nil, &ProxyError{route, err.Error()}
	}
	return conn, nil
}

var statusLine = lazyregexp.New(`^HTTP/1\.\d (\d{3})\s`)

// requestTunnel sends CONNECT (RFC 9110, section 9.3.6) with Basic authentication, and reads the
// response.
func requestTunnel(conn net.Conn, user *url.Userinfo, address string) error {
	request := fmt.Sprintf("CONNECT %s HTTP/1.1\r\nHost: %[1]s\r\nUser-Agent: hizo\r\n", address)
	if user != nil {
		password, _ := user.Password()
		request += "Proxy-Authorization: Basic " +
			base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)) + "\r\n"
	}
	if _, err := io.WriteString(conn, request+"\r\n"); err != nil {
		return err
	}
	// Read one byte at a time, to avoid reading past the end of the proxy's response. In some
	// protocols, such as MySQL's, the server's first data follows immediately.
	in, head := &limitedReader{from: conn, left: maxHeader}, []byte{}
	for !bytes.HasSuffix(head, []byte("\n\r\n")) && !bytes.HasSuffix(head, []byte("\n\n")) {
		head = append(head, 0)
		if _, err := io.ReadFull(in, head[len(head)-1:]); err != nil {
			return fmt.Errorf("no response to CONNECT: %w", err)
		}
	}
	switch status := statusLine().FindSubmatch(head); {
	case status == nil:
		return errors.New("its response is not HTTP")
	case string(status[1]) == "407":
		return errors.New("status 407: put a valid user and password into its URL")
	case status[1][0] != '2':
		return fmt.Errorf("status %s", status[1])
	}
	return nil
}

// routeKey is the context key by which Transport.RoundTrip passes a Route to the dialer.
type routeKey struct{}

// withRoute returns a context that tells the dialer which Route to use for the request r.
func withRoute(ctx context.Context, r *http.Request) context.Context {
	if r.URL.Scheme == "https" {
		return context.WithValue(ctx, routeKey{}, HTTPS)
	}
	return context.WithValue(ctx, routeKey{}, Direct)
}

// publicProxy returns the proxy for a plain HTTP request of a Transport with Config.Public, or nil
// for no proxy. The request is sent to the proxy directly instead of through a CONNECT tunnel,
// because most proxies allow CONNECT only to port 443.
func publicProxy(r *http.Request) (*url.URL, error) {
	address := net.JoinHostPort(r.URL.Hostname(), cmp.Or(r.URL.Port(), "80"))
	if r.URL.Scheme != "http" || Public.For(address) == Direct {
		return nil, nil
	}
	return Public.proxyURL()
}
