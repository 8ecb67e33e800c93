package target

import (
	"cmp"
	"context"
	"crypto/subtle"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/transport/outbound"
)

// Endpoint is the address of a server in the options of a rotation or a lease role.
type Endpoint struct{ host, port string }

// defaultPorts maps a kind of target or a URL scheme to its default port.
var defaultPorts = map[string]string{
	"postgresql": "5432", "mariadb": "3306", "mysql": "3306", "redis": "6379", "http": "80", "https": "443",
	"ldap": "389", "ldaps": "636",
}

// Endpoints returns the server addresses that a target's options name. Servers that the target
// discovers at run time are not included.
func Endpoints(kind string, config map[string]string) (list []Endpoint) {
	if kind == "ldap" && config["tls"] != "disable" && config["starttls"] != "yes" {
		kind = "ldaps"
	}
	for _, option := range []string{"host", "verify_at", "sentinels", "url", "endpoint"} {
		for text := range strings.SplitSeq(config[option], ",") {
			e := Endpoint{strings.TrimSpace(text), cmp.Or(config["port"], defaultPorts[kind])}
			if u, err := url.Parse(e.host); err == nil && u.Host != "" {
				e = Endpoint{u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme])}
			} else if host, port, err := net.SplitHostPort(e.host); err == nil {
				e = Endpoint{host, port}
			}
			// One Redis Sentinel can monitor several deployments. Append the master's name to the
			// port, so that different deployments get different endpoints.
			if option == "sentinels" {
				e.port += "/" + config["master"]
			}
			if e.host != "" {
				list = append(list, e)
			}
		}
	}
	return list
}

// Hosts caches DNS lookups. It is not safe for concurrent use.
type Hosts map[string][]string

// Overlap reports whether two lists share a server: the same port, and the same name or address.
func (h Hosts) Overlap(ctx context.Context, some, others []Endpoint) bool {
	for _, a := range some {
		for _, b := range others {
			if a.port == b.port &&
				(strings.EqualFold(a.host, b.host) || intersect(h.addresses(ctx, a.host), h.addresses(ctx, b.host))) {
				return true
			}
		}
	}
	return false
}

func (h Hosts) addresses(ctx context.Context, host string) []string {
	if _, known := h[host]; !known {
		h[host], _ = outbound.LookupHost(ctx, host) // an unresolvable host is compared by name only
	}
	return h[host]
}

func intersect(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return s != "" && slices.Contains(b, s) })
}

// Changes reports whether this rotation would change the password of an administrator account on
// the same server. The `admin` argument holds that account's credentials. If the administrator
// account is itself rotated, `config` holds the options of its rotation.
func (a Attempt) Changes(admin Value, config map[string]string) bool {
	if holds(a.Old, admin) {
		return true
	}
	if a.Config["description"] != "" && a.Config["accounts"] == "" {
		return false // this attempt rotates API keys, which does not change any password
	}
	return AdminLogin(admin).IsSet() && intersect(accountNames(a.Old, a.Config), accountNames(admin, config))
}

// accountNames lists the accounts whose passwords a rotation sets.
func accountNames(v Value, config map[string]string) []string {
	present := cmp.Or(string(v[cmp.Or(config["username_field"], "username")].Reveal()), config["username"])
	return append(strings.Split(config["roles"]+","+config["users"]+","+config["accounts"], ","), present)
}

// holds reports whether `part` is non-empty and v contains every field of `part` with the same
// value.
func holds(v, part Value) bool {
	for name, b := range part {
		if subtle.ConstantTimeCompare(v[name].Reveal(), b.Reveal()) != 1 {
			return false
		}
	}
	return len(part) > 0
}
