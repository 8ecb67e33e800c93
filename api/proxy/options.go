package proxy

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// options is a parser for the options of an upstream. It records the first error.
type options struct {
	given map[string]string
	known []string
	err   error
}

func (o *options) require(ok bool, key, rule string) {
	if !ok && o.err == nil {
		o.err = fmt.Errorf("the option %s %s", key, rule)
	}
}

func (o *options) text(key, otherwise string) string {
	o.known = append(o.known, key)
	o.require(key == "ca" || !strings.ContainsFunc(o.given[key], unicode.IsControl), key, "must be one line of text")
	return cmp.Or(o.given[key], otherwise)
}

// choice reads an option that must have one of the given values. The first value is the default.
func (o *options) choice(key string, values ...string) string {
	v := o.text(key, values[0])
	o.require(slices.Contains(values, v), key, "must be "+strings.Join(values, " or "))
	return v
}

// list reads an option that is a non-empty, comma-separated list.
func (o *options) list(key, example string) []string {
	items := strings.Split(o.text(key, ""), ",")
	for i := range items {
		items[i] = strings.TrimSpace(items[i])
		o.require(items[i] != "", key, "must list what jobs may use, such as "+example)
	}
	return items
}

// tls returns the TLS configuration, or nil for tls=disable. There is no mode that skips
// verification.
func (o *options) tls(host string) *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: o.text("server_name", host)}
	ca := o.text("ca", "")
	if o.choice("tls", "verify-full", "disable") == "disable" {
		o.require(ca == "", "ca", "has no effect with tls=disable")
		return nil
	}
	if ca != "" {
		c.RootCAs = x509.NewCertPool()
		o.require(c.RootCAs.AppendCertsFromPEM([]byte(ca)), "ca", "must hold certificates in PEM: use ca=@FILE")
		o.require(!strings.Contains(ca, "PRIVATE KEY"), "ca", "must not hold a private key")
	}
	return c
}

func (o *options) finish() error {
	slices.Sort(o.known)
	for _, key := range slices.Sorted(maps.Keys(o.given)) {
		if !slices.Contains(o.known, key) {
			return fmt.Errorf("unknown option %.40q; the options are: %s", key, strings.Join(o.known, ", "))
		}
	}
	return o.err
}
