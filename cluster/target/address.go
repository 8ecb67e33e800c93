package target

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/transport/outbound"
)

// Address is where a server listens, and how its certificate is checked.
type Address struct {
	Host string
	Port int
	TLS  *tls.Config // nil: the connection is not encrypted

	ServerName string // value of the "server_name" option
}

func (a Address) String() string { return net.JoinHostPort(a.Host, strconv.Itoa(a.Port)) }

// Address reads the options host, port, tls, ca and server_name.
func (o *Options) Address(port int) Address {
	if o.config["host"] == "" {
		o.Fail("option host is missing")
	}
	return o.OptionalAddress(port)
}

// OptionalAddress is like Address, but does not require the "host" option.
func (o *Options) OptionalAddress(port int) Address {
	a := Address{
		Host: o.Text("host", ""), Port: o.Number("port", port, 1, 65535), ServerName: o.Text("server_name", ""),
	}
	ca, name := o.Text("ca", ""), cmp.Or(a.ServerName, a.Host)
	switch o.Choice("tls", "verify-full", "require", "disable") {
	case "verify-full":
		a.TLS = &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12, RootCAs: o.RootCAs(ca)}
	case "require":
		// The connection is encrypted, but the server is not authenticated. This is for servers
		// whose certificate cannot be checked.
		a.TLS = &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
	case "disable":
		if ca != "" {
			o.Fail("option ca is of no use with tls=disable")
		}
	}
	return a
}

// Addresses reads an option that lists HOST or HOST:PORT entries, such as verify_at. The `like`
// argument supplies the default port and the TLS settings, and should come from Options.Address.
func (o *Options) Addresses(name string, like Address) []Address {
	var all []Address
	for _, text := range o.List(name) {
		a, ok := like.WithHost(strings.TrimSpace(text))
		if !ok {
			o.Fail("option %s: %q is neither HOST nor HOST:PORT", name, text)
		}
		all = append(all, a)
	}
	return all
}

// WithHost returns a copy of the address that points to the given HOST or HOST:PORT. The server's
// certificate must be valid for the "server_name" option if that is set, and for HOST otherwise.
func (a Address) WithHost(text string) (_ Address, ok bool) {
	a.Host = strings.Trim(text, "[]")
	if host, port, err := net.SplitHostPort(text); err == nil {
		a.Host = host
		a.Port, _ = strconv.Atoi(port) // an invalid port parses as 0, which is rejected below
	}
	if a.TLS != nil {
		a.TLS = a.TLS.Clone()
		a.TLS.ServerName = cmp.Or(a.ServerName, a.Host)
	}
	return a, a.Host != "" && a.Port >= 1 && a.Port <= 65535
}

// Route returns the route for non-HTTP connections to the server: either through the proxy in
// ALL_PROXY, or direct.
func (a Address) Route() outbound.Route { return outbound.OtherTLS.IfTLS(a.TLS).For(a.String()) }

// Dial opens a TCP connection to the server, for a protocol other than HTTP. It does not start TLS.
func (a Address) Dial(ctx context.Context) (net.Conn, error) {
	return a.dial(ctx, a.String())
}

func (a Address) dial(ctx context.Context, address string) (net.Conn, error) {
	if err := Reserve(ctx, connectionSize); err != nil {
		return nil, err
	}
	return outbound.Dial(ctx, a.Route(), address)
}

// DialDatabase is the dial function for database drivers. The `address` argument comes from the
// driver, which may have already resolved the host name. A connection lasts for one step of a
// rotation or lease operation. It may receive at most 4 MiB, which limits the rows that a driver
// buffers in memory.
func (a Address) DialDatabase(ctx context.Context, _, address string) (net.Conn, error) {
	if !outbound.AllowlistOf(ctx).Unrestricted {
		address = a.String() // the list may allow only the name
	}
	conn, err := a.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return Meter(ctx, outbound.LimitConn(conn, 4<<20), 16), nil
}

// Destinations returns the entries that a vault's outbound allowlist needs for a Target or Users
// (`of`) with the given options. Each entry is the HOST:PORT of a configured server, or
// command:NAME. The options may be invalid. The result serves to reject a configuration early
// and to compare configurations; outbound.Dial enforces the allowlist.
func Destinations(of any, config map[string]string) []string {
	if t, ok := of.(interface {
		Destinations(config map[string]string) []string
	}); ok {
		return t.Destinations(config)
	}
	return nil
}

// HostPorts returns HOST:PORT of the valid addresses in the lists.
func HostPorts(lists ...[]Address) (all []string) {
	for _, a := range slices.Concat(lists...) {
		if a.Host != "" && a.Port >= 1 && a.Port <= 65535 {
			all = append(all, a.String())
		}
	}
	return all
}

var defaultPorts = map[string]string{"http": "80", "https": "443"}

// URLHostPorts returns HOST:PORT of the HTTP and HTTPS URLs. It skips nil and other URLs.
func URLHostPorts(urls ...*url.URL) (all []string) {
	for _, u := range urls {
		if u != nil && u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https") {
			all = append(all, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme])))
		}
	}
	return all
}
