package outbound

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// setProxies sets the given variables (name, value, ...), and clears the other proxy variables.
func setProxies(t *testing.T, pairs ...string) {
	for _, name := range []string{"HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"} {
		t.Setenv(name, "")
		t.Setenv(strings.ToLower(name), "")
	}
	for i := 0; i < len(pairs); i += 2 {
		t.Setenv(pairs[i], pairs[i+1])
	}
}

// listen serves connections on a free port until the test ends, and returns the address.
func listen(t *testing.T, serve func(net.Conn)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() { defer conn.Close(); serve(conn) }()
		}
	}()
	return l.Addr().String()
}

// startProxy starts a proxy that sends the given response to each request. If `server` is not
// empty, it then connects the client to that address. The channel gets each request's method,
// target and Proxy-Authorization header.
func startProxy(t *testing.T, response, server string) (string, chan string) {
	seen := make(chan string, 16)
	return listen(t, func(conn net.Conn) {
		r, err := http.ReadRequest(bufio.NewReader(conn))
		if err != nil {
			return
		}
		seen <- strings.TrimSpace(r.Method + " " + r.RequestURI + " " + r.Header.Get("Proxy-Authorization"))
		_, _ = io.WriteString(conn, response)
		if far, err := net.Dial("tcp", server); err == nil {
			go func() { defer far.Close(); _, _ = io.Copy(far, conn) }()
			_, _ = io.Copy(conn, far)
		}
	}), seen
}

const established = "HTTP/1.1 200 Connection established\r\n\r\n"

func TestRouteFor(t *testing.T) {
	setProxies(t, "https_proxy", "proxy:3128", "NO_PROXY", "corp.example, 10.0.0.0/8,db:5432")
	for address, want := range map[string]Route{
		"api.example:443": HTTPS, "192.0.2.1:443": HTTPS, "[2001:db8::1]:443": HTTPS, "db:443": HTTPS,
		"notcorp.example:443": HTTPS, "3com.example:443": HTTPS,
		"corp.example:443": Direct, "A.CORP.example:1": Direct, "10.1.2.3:1": Direct, "db:5432": Direct,
		// A proxy could resolve these addresses to its own host, so they must not be sent to it.
		"127.0.0.2:1": Direct, "[::1]:1": Direct, "[::ffff:127.0.0.1]:1": Direct, "0.0.0.0:1": Direct,
		"LOCALHOST.:1": Direct, "a.localhost:1": Direct, "127.1:1": Direct, "0x7f000001:1": Direct,
		"2852039166:1": Direct, "a\r\nb:1": Direct, "a@b:1": Direct,
	} {
		if got := HTTPS.For(address); got != want {
			t.Errorf("%q: got the route %q, want %q", address, got, want)
		}
	}
	for _, r := range []Route{Direct, OtherTLS, Public, HTTPS.IfTLS(nil)} {
		if got := r.For("api.example:443"); got != Direct {
			t.Errorf("the route %q falls back to %q", r, got)
		}
	}
}

func TestTransportUsesProxies(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	address, seen := startProxy(t, established, server.Listener.Addr().String())
	plain, seenPlain := startProxy(t, "HTTP/1.1 404 No\r\n\r\n", "")
	setProxies(t, "HTTPS_PROXY", "http://al:p%40ss@"+address+"/", "HTTP_PROXY", "al:p%40ss@"+plain)
	trusting := &tls.Config{RootCAs: server.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs}
	for _, c := range []struct {
		config    Config
		url, want string
		seen      chan string
	}{
		{Config{TLS: trusting}, "https://example.com/x", "CONNECT example.com:443", seen},
		{Config{TLS: trusting, Relay: true}, "https://example.com:8/x", "CONNECT example.com:8", seen},
		{Config{TLS: trusting, Public: true}, "https://example.com/x", "CONNECT example.com:443", seen},
		{Config{Public: true}, "http://example.com/x", "GET http://example.com/x", seenPlain},
	} {
		response, err := get(t.Context(), New(c.config), c.url)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if got := <-c.seen; got != c.want+" Basic YWw6cEBzcw==" || response.StatusCode != http.StatusNotFound {
			t.Errorf("%s: the proxy saw %q, and the status is %d", c.url, got, response.StatusCode)
		}
	}
	// A request without TLS must bypass the proxy, which could otherwise read the request's
	// credential.
	_, err := get(t.Context(), New(Config{Dial: func(_ context.Context, r Route, to string) (net.Conn, error) {
		return nil, fmt.Errorf("route %q to %s", r, to)
	}}), "http://example.com/")
	if fmt.Sprint(err) != `route "" to example.com:80` {
		t.Errorf("a request without TLS: %v", err)
	}
}

// The test covers two needs of database clients that connect through a proxy. A MySQL server sends
// data first, so its greeting can arrive together with the proxy's response. A PostgreSQL client
// cancels a query by opening a second connection to the same server.
func TestTunnel(t *testing.T) {
	connect, _ := startProxy(t, established+"greeting", "")
	socks := listen(t, func(conn net.Conn) { // RFC 1928, with the login of RFC 1929
		for _, step := range [][2]string{
			{"\x05\x02\x00\x02", "\x05\x02"}, {"\x01\x02al\x02pw", "\x01\x00"},
			{"\x05\x01\x00\x03\x02db\x00\x07", "\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00greeting"},
		} {
			got := make([]byte, len(step[0]))
			if _, err := io.ReadFull(conn, got); err != nil || string(got) != step[0] {
				return
			}
			_, _ = io.WriteString(conn, step[1])
		}
	})
	for _, proxy := range []string{connect, "socks5://al:pw@" + socks, "socks5h://al:pw@" + socks} {
		setProxies(t, "ALL_PROXY", proxy)
		first, err := Dial(t.Context(), OtherTLS, "db:7")
		if err != nil {
			t.Fatal(err)
		}
		first.Close()
		second, err := Redial(t.Context(), first.RemoteAddr())
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := io.ReadAll(second); string(got) != "greeting" || second.RemoteAddr().String() != "db:7" {
			t.Errorf("%s: read %q from %s", proxy, got, second.RemoteAddr())
		}
		second.Close()
	}
}

func TestProxyErrorsHoldNoSecret(t *testing.T) {
	responding := func(response string) string {
		address, _ := startProxy(t, response, "")
		return "http://al:s3cret@" + address
	}
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	for proxy, want := range map[string]string{
		responding("HTTP/1.1 407 s3cret\r\n\r\n"):                         "status 407",
		responding("HTTP/1.0 403 s3cret\n\n"):                             "status 403",
		responding("s3cret\r\n\r\n"):                                      "not HTTP",
		responding("HTTP/1.1 200 " + strings.Repeat("s3cret", maxHeader)): "size limit",
		"https://al:s3cret@" + untrusted.Listener.Addr().String():         "certificate",
		"http://s3cret:1/s3cret@proxy":                                    "percent-encoded",
		"http://al:s3cret%@proxy":                                         "percent-encoded",
		"ftp://al:s3cret@proxy":                                           "write its URL",
	} {
		setProxies(t, "HTTPS_PROXY", proxy)
		_, err := Dial(t.Context(), HTTPS, "api.example:443")
		if _, ok := errors.AsType[*ProxyError](err); !ok || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "s3cret") {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// setDNS replaces the resolver with one that knows only the given names, each with one IPv4 address.
func setDNS(t *testing.T, hosts map[string]string) {
	dns := listen(t, func(conn net.Conn) {
		var m dnsmessage.Message
		query := make([]byte, 512)
		if n, _ := conn.Read(query); n < 2 || m.Unpack(query[2:n]) != nil {
			return
		}
		m.Response, m.Authoritative, m.Additionals = true, true, nil
		if q := m.Questions[0]; hosts[q.Name.String()] != "" && q.Type == dnsmessage.TypeA {
			m.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
				Body:   &dnsmessage.AResource{A: netip.MustParseAddr(hosts[q.Name.String()]).As4()},
			}}
		}
		response, _ := m.Pack()
		_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
	})
	old := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = old })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", dns)
	}}
}

func TestGuardHoldsBehindProxy(t *testing.T) {
	blocked, errBlocked := netip.MustParseAddr("169.254.169.254"), errors.New("blocked")
	setDNS(t, map[string]string{"metadata.example.": blocked.String()})
	proxy, _ := startProxy(t, established, "")
	setProxies(t, "HTTPS_PROXY", proxy)
	dial := Guarded(func(_ context.Context, a netip.Addr) error {
		if a == blocked || a.IsLoopback() {
			return errBlocked
		}
		return nil
	})
	for address, want := range map[string]error{
		"169.254.169.254:443": errBlocked, "[::ffff:169.254.169.254]:443": errBlocked, proxy: errBlocked,
		"metadata.example:443": errBlocked, "192.0.2.1:443": nil, "known-to-the-proxy.example:443": nil,
	} {
		conn, err := dial(t.Context(), HTTPS, address)
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", address, err, want)
		}
		if err == nil {
			conn.Close()
		}
	}
}
