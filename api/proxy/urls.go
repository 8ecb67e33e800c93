package proxy

import (
	"net"
	"net/url"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// pgUser is the user in the proxy's PostgreSQL URLs. The proxy ignores it, but without it, drivers
// look up the job's user ID in /etc/passwd, and fail in containers that have no such entry.
const pgUser = "hizo"

// pgVariables lists environment variables, each with the URL parameter that overrides it. host and
// auth are the listener's IP address and its method of authentication.
func pgVariables(host, auth string) []struct{ variable, parameter, value string } {
	return []struct{ variable, parameter, value string }{
		{"PGSSLMODE", "sslmode", "disable"},
		{"PGREQUIRESSL", "sslmode", "disable"},
		{"PGSERVICE", "sslmode", "disable"}, // the service file may set sslmode
		{"PGSSLNEGOTIATION", "sslnegotiation", "postgres"},
		{"PGSSLCERTMODE", "sslcertmode", "allow"},
		{"PGCHANNELBINDING", "channel_binding", "disable"},
		{"PGGSSENCMODE", "gssencmode", "disable"},
		{"PGREQUIREAUTH", "require_auth", auth},
		{"PGHOSTADDR", "hostaddr", host},
	}
}

// pgOverrides returns the URL parameters that override those of the job's variables that keep libpq
// and similar drivers from connecting to the proxy (PostgreSQL 18 manual, "Environment Variables").
// The variables are not removed, because they protect the job's other connections.
func pgOverrides(e Endpoint) url.Values {
	query := url.Values{}
	if e.Getenv == nil {
		return query
	}
	host, auth := "", "none"
	if e.Dir == "" {
		host, _, _ = net.SplitHostPort(e.Address) // the address is that of a listener, so it is valid
		auth = "password"
	}
	for _, o := range pgVariables(host, auth) {
		if inherited := e.Getenv(o.variable); inherited != "" && inherited != o.value {
			query.Set(o.parameter, o.value)
		}
	}
	if e.Getenv("PGSSLROOTCERT") == "system" { // libpq then accepts only sslmode=verify-full
		query.Set("sslrootcert", "")
		query.Set("sslmode", "disable")
	}
	return query
}

// URL returns postgresql://hizo:PASS@HOST:PORT/DATABASE. It has no query, because no parameter is
// accepted by all drivers, unless e.Getenv has a setting that must be overridden.
func (p *postgres) URL(e Endpoint) string { return p.portURL("postgresql", e, pgOverrides(e).Encode()) }

func (p *postgres) portURL(scheme string, e Endpoint, query string) string {
	u := url.URL{
		Scheme: scheme, User: url.UserPassword(pgUser, e.Pass), Host: e.Address, Path: "/" + p.databases[0],
		RawQuery: query,
	}
	return u.String()
}

func (p *postgres) OtherURL(field string, e Endpoint) string {
	libpq := pgOverrides(e)
	libpq.Set("sslmode", "disable")
	switch driver, named := strings.CutPrefix(field, name.ConnectDriverPrefix); {
	case field == name.ConnectSocketURL:
		// Spaces become %20, because libpq does not decode "+". The port is explicit, or libpq
		// would use PGPORT. The user is a parameter, because connectorx and sqlx reject a user
		// before an empty host.
		dir := strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(e.Dir))
		u := url.URL{
			Scheme: "postgresql", Path: "/" + p.databases[0],
			RawQuery: "host=" + dir + "&port=5432&user=" + pgUser + "&" + libpq.Encode(),
		}
		return u.String()
	case field == name.ConnectJDBC:
		// With assumeMinServerVersion, pgjdbc sends application_name in its startup message, where
		// the proxy adds the run's ID. Otherwise pgjdbc overwrites the name after the login.
		return "jdbc:postgresql://" + e.Address + "/" + url.QueryEscape(p.databases[0]) +
			"?user=" + pgUser + "&password=" + e.Pass + "&assumeMinServerVersion=9.4"
	case !named:
		return ""
	// SQLAlchemy passes parameters to the driver as keyword arguments. These override PGSSLMODE.
	case strings.HasPrefix(driver, "psycopg"):
		if libpq.Has("sslrootcert") {
			libpq.Set("sslrootcert", "unused") // SQLAlchemy drops an empty parameter
		}
		return p.portURL(field, e, libpq.Encode())
	case driver == "asyncpg":
		return p.portURL(field, e, "ssl=disable")
	}
	return p.portURL(field, e, "")
}

// OtherURL returns the URL that has the pass as its password. Package managers remove a password
// before they store a URL, and also send it when they follow a link that begins with "/".
func (*httpAPI) OtherURL(field string, e Endpoint) string {
	if field != name.ConnectBasicURL {
		return ""
	}
	return "http://hizo:" + e.Pass + "@" + e.Address
}
