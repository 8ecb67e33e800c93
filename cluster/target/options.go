package target

import (
	"crypto/x509"
	"errors"
	"fmt"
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

// RootCAs parses the PEM certificates of the "ca" option. If the option is empty, RootCAs returns
// nil, which selects the system's CAs.
func (o *Options) RootCAs(ca string) *x509.CertPool {
	if ca == "" {
		return nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(ca)) {
		o.Fail("option ca holds no PEM certificate; give a file as ca=@FILE")
	}
	return pool
}
