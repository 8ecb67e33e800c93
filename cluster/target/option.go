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

// OptionAdmin names the secret that holds the administrator's login: VAULT/PATH. The engine of rotations reads that secret, and
// gives it to the target as Attempt.Admin.
const OptionAdmin = "admin"

// options reads the options of a target, and collects what is wrong with them. An option that no code has asked for is wrong
// too: otherwise a misspelt option would be ignored.
type options struct {
	config map[string]string
	known  []string
	errs   []string
}

func read(config map[string]string) *options {
	return &options{config: config, known: []string{OptionAdmin}}
}

func (o *options) text(name, byDefault string) string {
	o.known = append(o.known, name)
	if v := o.config[name]; v != "" {
		return v
	}
	return byDefault
}

func (o *options) number(name string, byDefault, low, high int) int {
	text := o.text(name, strconv.Itoa(byDefault))
	n, err := strconv.Atoi(text)
	if err != nil || n < low || n > high {
		o.fail("option %s: %q is not a number from %d to %d", name, text, low, high)
	}
	return n
}

// choice reads an option with a few possible values. The first one is the default.
func (o *options) choice(name string, choices ...string) string {
	text := o.text(name, choices[0])
	if !slices.Contains(choices, text) {
		o.fail("option %s: %q is none of %s", name, text, strings.Join(choices, ", "))
	}
	return text
}

func (o *options) list(name string) []string {
	text := o.text(name, "")
	if text == "" {
		return nil
	}
	return strings.Split(text, ",")
}

func (o *options) fail(format string, args ...any) {
	o.errs = append(o.errs, fmt.Sprintf(format, args...))
}

// done returns everything that was wrong as one error.
func (o *options) done() error {
	var unknown []string
	for name := range o.config {
		if !slices.Contains(o.known, name) {
			unknown = append(unknown, name)
		}
	}
	if len(unknown) > 0 {
		slices.Sort(unknown)
		slices.Sort(o.known)
		o.fail("unknown option %s; known are %s", strings.Join(unknown, ", "), strings.Join(slices.Compact(o.known), ", "))
	}
	if len(o.errs) == 0 {
		return nil
	}
	return errors.New(strings.Join(o.errs, "; "))
}

// address is where a server listens, and how its certificate is checked.
type address struct {
	host string
	port int
	tls  *tls.Config // nil: the connection is not encrypted

	serverName string // option server_name
}

func (a address) String() string { return net.JoinHostPort(a.host, strconv.Itoa(a.port)) }

// address reads the options host, port, tls, ca and server_name.
func (o *options) address(port int) address {
	if o.config["host"] == "" {
		o.fail("option host is missing")
	}
	return o.settings(port)
}

// settings is like address, but option host may be missing.
func (o *options) settings(port int) address {
	a := address{host: o.text("host", ""), port: o.number("port", port, 1, 65535), serverName: o.text("server_name", "")}
	ca, name := o.text("ca", ""), cmp.Or(a.serverName, a.host)
	switch o.choice("tls", "verify-full", "require", "disable") {
	case "verify-full":
		a.tls = &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12, RootCAs: o.authority(ca)}
	case "require":
		// The connection is encrypted, but any server may answer. This is for servers whose certificate cannot be checked.
		a.tls = &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
	case "disable":
		if ca != "" {
			o.fail("option ca is of no use with tls=disable")
		}
	}
	return a
}

// addresses reads an option that lists HOST or HOST:PORT, such as verify_at. like is what address has returned: it gives the default port and
// the settings of TLS.
func (o *options) addresses(name string, like address) []address {
	var all []address
	for _, text := range o.list(name) {
		a, ok := like.at(strings.TrimSpace(text))
		if !ok {
			o.fail("option %s: %q is neither HOST nor HOST:PORT", name, text)
		}
		all = append(all, a)
	}
	return all
}

// at returns the address HOST or HOST:PORT with the settings of a. Its certificate must have the name in option server_name, or else HOST.
func (a address) at(text string) (_ address, ok bool) {
	a.host = strings.Trim(text, "[]")
	if host, port, err := net.SplitHostPort(text); err == nil {
		a.host = host
		a.port, _ = strconv.Atoi(port) // 0 is refused below
	}
	if a.tls != nil {
		a.tls = a.tls.Clone()
		a.tls.ServerName = cmp.Or(a.serverName, a.host)
	}
	return a, a.host != "" && a.port >= 1 && a.port <= 65535
}

// authority parses the value of option ca. It returns nil for the authorities of the node's system.
func (o *options) authority(ca string) *x509.CertPool {
	if ca == "" {
		return nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(ca)) {
		o.fail("option ca holds no PEM certificate")
	}
	return pool
}
