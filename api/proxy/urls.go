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

// pgVariables lists libpq environment variables, each with the URL parameter and value that
// override it. `host` is the IP address of the proxy's listener, and `auth` is the listener's
// authentication method.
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

// pgOverrides returns the URL parameters that a job needs to connect to the proxy despite its PG*
// environment variables. Some of those variables, such as PGSSLMODE, would make libpq and similar
// drivers fail to connect (PostgreSQL 18 manual, "Environment Variables"). The variables are
// overridden rather than unset, because they protect the job's other connections.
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

// URL returns postgresql://hizo:PASS@HOST:PORT/DATABASE. It adds query parameters only if a
// variable in the job's environment must be overridden, because there is no parameter that all
// drivers accept.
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
		// Encode spaces as %20, because libpq does not decode "+". Set the port explicitly, because
		// libpq would otherwise use PGPORT. Pass the user as a query parameter, because connectorx
		// and sqlx reject a URL that has a user but an empty host.
		dir := strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(e.Dir))
		u := url.URL{
			Scheme: "postgresql", Path: "/" + p.databases[0],
			RawQuery: "host=" + dir + "&port=5432&user=" + pgUser + "&" + libpq.Encode(),
		}
		return u.String()
	case field == name.ConnectJDBC:
		// assumeMinServerVersion makes pgjdbc send application_name in its startup message, so the
		// proxy can add the ID of the job's run to that name. Without it, pgjdbc sets the name
		// after login, which overwrites the ID.
		return "jdbc:postgresql://" + e.Address + "/" + url.QueryEscape(p.databases[0]) +
			"?user=" + pgUser + "&password=" + e.Pass + "&assumeMinServerVersion=9.4"
	case !named:
		return ""
	// SQLAlchemy passes URL parameters to the driver as keyword arguments. The parameters chosen
	// below override PGSSLMODE.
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

// OtherURL returns, for the field name.ConnectBasicURL, a URL with the job's proxy password in its
// userinfo. This form suits package managers. They strip the userinfo password before they store a
// URL, and they still send it when they follow a link that begins with "/".
func (*httpAPI) OtherURL(field string, e Endpoint) string {
	if field != name.ConnectBasicURL {
		return ""
	}
	return "http://hizo:" + e.Pass + "@" + e.Address
}
