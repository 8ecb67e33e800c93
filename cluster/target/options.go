package target

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// OptionAdmin is the option that names the secret with the administrator's credentials, as
// VAULT/PATH. The rotation engine reads that secret, and passes it to the target as Attempt.Admin.
const OptionAdmin = "admin"

// Options parses the options of a target, and collects validation errors. Err also reports every
// option that was set but never read, so that misspelled names are detected.
type Options struct {
	config map[string]string
	known  []string
	errs   []string
}

// ReadOptions returns a parser for the options of a rotation or lease role. Call Err after reading
// all options.
func ReadOptions(config map[string]string) *Options {
	return &Options{config: config, known: []string{OptionAdmin}}
}

// Lookup returns the value of an option and whether it is set, even if to the empty string.
func (o *Options) Lookup(name string) (string, bool) {
	text, ok := o.config[name]
	return text, ok
}

// Accept marks an option as known without reading it.
func (o *Options) Accept(name string) { o.known = append(o.known, name) }

// Text reads an option. It returns fallback if the option is missing or empty.
func (o *Options) Text(name, fallback string) string {
	o.Accept(name)
	if v := o.config[name]; v != "" {
		return v
	}
	return fallback
}

// Number reads an integer option that must be in the range [low, high].
func (o *Options) Number(name string, fallback, low, high int) int {
	text := o.Text(name, strconv.Itoa(fallback))
	n, err := strconv.Atoi(text)
	if err != nil || n < low || n > high {
		o.Fail("option %s: %q is not a number from %d to %d", name, text, low, high)
	}
	return n
}

// Choice reads an option with a few possible values. The first one is the default.
func (o *Options) Choice(name string, choices ...string) string {
	text := o.Text(name, choices[0])
	if !slices.Contains(choices, text) {
		o.Fail("option %s: %q is none of %s", name, text, strings.Join(choices, ", "))
	}
	return text
}

// maxListEntries limits a list, because even the shortest address takes hundreds of bytes.
const maxListEntries = 1000

// List reads a comma-separated option of up to 1,000 entries. It returns nil if the option is
// missing or empty.
func (o *Options) List(name string) []string {
	text := o.Text(name, "")
	if text == "" {
		return nil
	}
	list := strings.SplitN(text, ",", maxListEntries+1)
	if len(list) > maxListEntries {
		o.Fail("option %s has more than %d entries", name, maxListEntries)
		return list[:maxListEntries]
	}
	return list
}

// Fail records a problem, which Err reports.
func (o *Options) Fail(format string, args ...any) {
	o.errs = append(o.errs, fmt.Sprintf(format, args...))
}

// Err returns one error that lists all validation problems, or nil if there are none. An option
// that was never read is reported as unknown.
func (o *Options) Err() error {
	var unknown []string
	for name := range o.config {
		if !slices.Contains(o.known, name) {
			unknown = append(unknown, name)
		}
	}
	if len(unknown) > 0 {
		slices.Sort(unknown)
		slices.Sort(o.known)
		o.Fail("unknown option %s; known options: %s", strings.Join(unknown, ", "),
			strings.Join(slices.Compact(o.known), ", "))
	}
	if len(o.errs) == 0 {
		return nil
	}
	return errors.New(strings.Join(o.errs, "; "))
}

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

// RootCAs parses the PEM certificates of the "ca" option. If the option is empty, RootCAs returns
// nil, which selects the system's CAs.
func (o *Options) RootCAs(ca string) *x509.CertPool {
	if ca == "" {
		return nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(ca)) {
		o.Fail("option ca holds no PEM certificate")
	}
	return pool
}
