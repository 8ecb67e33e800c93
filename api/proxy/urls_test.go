package proxy

import (
	"strings"
	"testing"
)

// libpq 18.6 connects to PGHOSTADDR even if the URL names a socket, and rejects sslmode=disable
// with PGSSLROOTCERT=system.
func TestURLsOverrideVariables(t *testing.T) {
	p := build(t, "postgresql", map[string]string{"host": "db.test", "database": "d"})
	const off = "sslmode=disable"
	for entry, want := range map[string][3]string{ // the queries of #url, #postgresql+psycopg2, #socket_url
		"PGSSLROOTCERT=ca.pem": {"", off, off},
		"PGSERVICE=prod":       {off, off, off},
		"PGSSLROOTCERT=system": {off + "&sslrootcert=", off + "&sslrootcert=unused", off + "&sslrootcert="},
		"PGHOSTADDR=10.0.0.1":  {"hostaddr=127.0.0.1", "hostaddr=127.0.0.1&" + off, "hostaddr=&" + off},
		"PGREQUIREAUTH=md5":    {"require_auth=password", "require_auth=password&" + off, "require_auth=none&" + off},
	} {
		name, value, _ := strings.Cut(entry, "=")
		getenv := func(n string) string { return map[string]string{name: value}[n] }
		port := Endpoint{Address: "127.0.0.1:1", Pass: pass, Getenv: getenv}
		var got [3]string
		_, got[0], _ = strings.Cut(p.URL(port), "?")
		_, got[1], _ = strings.Cut(p.OtherURL("postgresql+psycopg2", port), "?")
		_, got[2], _ = strings.Cut(p.OtherURL("socket_url", Endpoint{Dir: "/a", Getenv: getenv}), "user=hizo&")
		equal(t, entry, got, want)
	}
}
