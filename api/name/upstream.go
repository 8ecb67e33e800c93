package name

import (
	"slices"
	"strings"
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
	vault, upstream, ok := strings.Cut(s, "/")
	if !ok {
		return Upstream{}, &Error{What: "upstream", Input: s, Reason: "must be VAULT/NAME"}
	}
	if _, err := Vault(vault); err != nil {
		return Upstream{}, err
	}
	if _, err := label("upstream name", upstream, MaxUpstream, ""); err != nil {
		return Upstream{}, err
	}
	return Upstream{Vault: vault, Name: upstream}, nil
}

// The fields of a reference to an upstream. They describe the local listener of the credential
// proxy, never the upstream server or its credential.
const (
	ConnectURL    = "url"
	ConnectHost   = "host"
	ConnectPort   = "port"
	ConnectSocket = "socket"
	ConnectPass   = "pass"
)

// ConnectReference tells a job how to reach the credential proxy for an upstream:
// hizo-connect://VAULT/NAME[#FIELD].
type ConnectReference struct {
	Upstream
	Field string // never empty
}

// String returns the reference as text, omitting the field if it is the default.
func (r ConnectReference) String() string {
	return strings.TrimSuffix(ConnectScheme+r.Upstream.String()+"#"+r.Field, "#"+ConnectURL)
}

// IsConnectReference reports whether a text begins like a reference to an upstream. The text may
// still be invalid.
func IsConnectReference(s string) bool { return strings.HasPrefix(s, ConnectScheme) }

// ParseConnectReference parses hizo-connect://VAULT/NAME[#FIELD]. The default field is ConnectURL.
func ParseConnectReference(s string) (ConnectReference, error) {
	rest, ok := strings.CutPrefix(s, ConnectScheme)
	where, field, named := strings.Cut(rest, "#")
	if !named {
		field = ConnectURL
	}
	if !ok || !slices.Contains([]string{ConnectURL, ConnectHost, ConnectPort, ConnectSocket, ConnectPass}, field) {
		return ConnectReference{}, &Error{
			What: "reference", Input: s,
			Reason: "must be hizo-connect://VAULT/NAME, alone or with #url, #host, #port, #socket or #pass",
		}
	}
	upstream, err := ParseUpstream(where)
	if err != nil {
		return ConnectReference{}, err
	}
	return ConnectReference{Upstream: upstream, Field: field}, nil
}

var errComposedConnect = &Error{
	What: "reference", Input: ConnectScheme + "...", Reason: "can't be part of a text: give it a variable of its own",
}
