package outbound

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestParseEntry(t *testing.T) {
	for text, want := range map[string]string{
		"10.7.1.5/16": "10.7.0.0/16", "10.7.0.5/32": "10.7.0.5", "::ffff:10.7.0.5": "10.7.0.5",
		"2001:DB8:0::/32": "2001:db8::/32", "[::ffff:10.7.0.5]:80": "10.7.0.5:80", "[::1]:80": "[::1]:80",
		"DB.example:05432": "db.example:5432", "localhost:80": "localhost:80", "command:Rotate": "command:Rotate",
		"audience:api://Azure": "audience:api://Azure",

		"": "", "db.example": "", "db:0": "", "db:65536": "", "db:https": "", "*.example:443": "", ":80": "",
		"127.1:80": "", "fe80::1%eth0": "", "[fe80::1%eth0]:80": "", "::ffff:10.0.0.0/104": "", "command:": "",
		"audience:*": "", "audience:a b": "", "COMMAND:80": "", "https://db.example": "", "/run/db:5432": "",
	} {
		got, err := ParseEntry(text)
		if again, _ := ParseEntry(got); got != want || again != got || (err == nil) != (want != "") {
			t.Errorf("%q: got %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestDialEnforcesAllowlist(t *testing.T) {
	setDNS(t, map[string]string{
		"own.example.": "192.0.2.1", "rebound.example.": "127.0.0.1", "metadata.example.": "169.254.169.254",
	})
	proxy, seen := startProxy(t, established, "")
	setProxies(t, "HTTPS_PROXY", proxy)
	_, port, _ := net.SplitHostPort(listen(t, func(net.Conn) {}))
	expand := strings.NewReplacer("PORT", port).Replace
	guarded := Guarded(func(context.Context, netip.Addr) error { return nil })
	for _, c := range []struct {
		route          Route
		entry, address string
		missing        string // the entry that the error names
		connect        string // what the proxy gets
	}{
		{Direct, "127.0.0.0/8", "127.0.0.1:PORT", "", ""},
		{Direct, "127.0.0.1", "rebound.example:PORT", "", ""},
		{Direct, "127.0.0.1:PORT", "[::ffff:127.0.0.1]:PORT", "", ""},
		{Direct, "localhost:PORT", "LOCALHOST:PORT", "", ""},
		{Direct, "command:x", "127.0.0.1:PORT", "127.0.0.1:PORT", ""},
		{Direct, "127.0.0.1:1", "127.0.0.1:PORT", "127.0.0.1:PORT", ""},
		{Direct, "::/0", "[::ffff:127.0.0.1]:PORT", "127.0.0.1:PORT", ""},
		{Direct, "10.0.0.0/8", "0.0.0.0:PORT", "0.0.0.0:PORT", ""},
		{Direct, "10.0.0.0/8", "rebound.example:PORT", "rebound.example:PORT", ""},
		{Direct, "rebound.example:PORT", "rebound.example:PORT", "127.0.0.1:PORT", ""},
		{HTTPS, "outside.example:443", "outside.example:443", "", "outside.example:443"},
		{HTTPS, "192.0.2.0/24", "own.example:443", "", "192.0.2.1:443"},
		{HTTPS, "192.0.2.0/24", "outside.example:443", "outside.example:443", ""},
		{HTTPS, "10.0.0.0/8", "own.example:443", "own.example:443", ""},
		{HTTPS, "metadata.example:443", "metadata.example:443", "169.254.169.254:443", ""},
		{HTTPS, "audience:443", "audience:443", "audience:443", ""},
	} {
		ctx := WithAllowlist(t.Context(), Allowlist{Vault: "a", Entries: []string{expand(c.entry)}})
		for _, dial := range []DialFunc{Dial, guarded} {
			conn, err := dial(ctx, c.route, expand(c.address))
			missing, connect := "", ""
			if denied, ok := errors.AsType[*NotAllowedError](err); ok {
				missing = strings.Join(denied.Missing, " ")
			} else if err == nil {
				conn.Close()
			}
			if len(seen) > 0 {
				connect = strings.TrimPrefix(<-seen, "CONNECT ")
			}
			if missing != expand(c.missing) || connect != c.connect || (err == nil) != (c.missing == "") {
				t.Errorf("%+v: got %v, and the proxy got %q", c, err, connect)
			}
		}
	}
}

// A DNS failure is reported as such, but a missing name looks like one with an unlisted address.
func TestAllowlistTellsDNSFailureFromDenial(t *testing.T) {
	setDNS(t, map[string]string{"db.example.": "192.0.2.1"})
	proxy, _ := startProxy(t, established, "")
	setProxies(t, "HTTPS_PROXY", proxy)
	list := Allowlist{Vault: "a", Entries: []string{"10.0.0.0/8"}}
	expect := func(address, want string, unresolved bool) {
		t.Helper()
		_, dialed := Dial(WithAllowlist(t.Context(), list), HTTPS, address)
		_, direct := Dial(WithAllowlist(t.Context(), list), Direct, address)
		for _, err := range []error{dialed, direct, list.Check(t.Context(), address)} {
			if err == nil || IsUnresolved(err) != unresolved || !strings.Contains(err.Error(), want) ||
				!strings.Contains(err.Error(), "--allow "+address) || strings.Contains(err.Error(), "internal") {
				t.Errorf("%s: got %v, want %q", address, err, want)
			}
		}
	}
	expect("db.example:443", "lacks", false)
	expect("missing.example:443", "lacks", false)
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("internal detail")
	}}
	expect("db.example:443", "DNS lookup", true)
	expect("192.0.2.1:443", "lacks", false)
	if err := list.Check(t.Context(), "db.example:443", "192.0.2.1:443"); err == nil || IsUnresolved(err) {
		t.Errorf("a DNS failure hides a denial: %v", err)
	}
}
