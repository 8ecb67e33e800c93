package name

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// ConnectScheme is the prefix of every reference to an upstream.
const ConnectScheme = "hizo-connect://"

// MaxUpstream limits the name of an upstream within its vault, in bytes.
const MaxUpstream = 64

// Upstream names an upstream: VAULT/NAME.
type Upstream struct{ Vault, Name string }

func (u Upstream) String() string { return u.Vault + "/" + u.Name }

// ParseUpstream parses "VAULT/NAME".
func ParseUpstream(s string) (Upstream, error) {
	vault, upstream, err := cutVault("upstream", s, MaxUpstream)
	return Upstream{vault, upstream}, err
}

// The fields that a hizo-connect:// reference can select. They describe the local listener of the
// credential proxy, never the upstream server or its credential.
const (
	ConnectURL       = "url" // URL of the loopback port, which includes the pass
	ConnectHost      = "host"
	ConnectPort      = "port"
	ConnectPass      = "pass"
	ConnectSocket    = "socket"     // path of the Unix socket, or its directory for PostgreSQL
	ConnectSocketURL = "socket_url" // PostgreSQL only: URL of the Unix socket
	ConnectJDBC      = "jdbc"       // PostgreSQL only: URL for pgjdbc
	ConnectBasicURL  = "basic_url"  // HTTP only: URL with the pass as its password
	// ConnectDriverPrefix, followed by a driver name, forms a field that selects a PostgreSQL URL
	// in SQLAlchemy's format.
	ConnectDriverPrefix = "postgresql+"
)

var connectField = lazyregexp.New(
	`^((url|host|port|pass|jdbc|basic_url|postgresql\+[a-z0-9_]{1,32})(:[1-9][0-9]*)?|socket|socket_url)$`)

// ConnectReference tells a job how to reach the credential proxy for an upstream:
// hizo-connect://VAULT/NAME[#FIELD[:PORT]].
type ConnectReference struct {
	Upstream
	Field string // never empty
	Port  uint16 // loopback port on which the proxy must listen; 0 for any free port
}

// String returns the reference as text, omitting the field if it is the default.
func (r ConnectReference) String() string {
	text := ConnectScheme + r.Upstream.String() + "#" + r.Field
	if r.Port != 0 {
		return text + ":" + strconv.Itoa(int(r.Port))
	}
	return strings.TrimSuffix(text, "#"+ConnectURL)
}

// IsConnectReference reports whether s starts with ConnectScheme. It does not validate the rest of
// s.
func IsConnectReference(s string) bool { return strings.HasPrefix(s, ConnectScheme) }

// ParseConnectReference parses hizo-connect://VAULT/NAME[#FIELD[:PORT]]. The default field is
// ConnectURL. PORT is not allowed with a field that refers to the proxy's Unix socket.
func ParseConnectReference(s string) (ConnectReference, error) {
	rest, ok := strings.CutPrefix(s, ConnectScheme)
	where, field, named := strings.Cut(rest, "#")
	if !named {
		field = ConnectURL
	}
	ok = ok && connectField().MatchString(field)
	field, digits, _ := strings.Cut(field, ":")
	port, err := strconv.ParseUint(cmp.Or(digits, "0"), 10, 16)
	if !ok || err != nil {
		return ConnectReference{}, &Error{
			What: "reference", Input: s,
			Reason: "must be hizo-connect://VAULT/NAME, alone or with #socket, #socket_url, #FIELD or #FIELD:PORT, " +
				"where FIELD is url, host, port, pass, jdbc, postgresql+DRIVER or basic_url",
		}
	}
	upstream, err := ParseUpstream(where)
	if err != nil {
		return ConnectReference{}, err
	}
	return ConnectReference{Upstream: upstream, Field: field, Port: uint16(port)}, nil
}

var errComposedConnect = &Error{
	What: "reference", Input: ConnectScheme + "...", Reason: "can't be part of a text: give it a variable of its own",
}
