package mask

import (
	"bytes"
	"encoding/json"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name/spelling"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

var (
	// secretName matches the names of JSON members and parameters that hold credentials.
	secretName = lazyregexp.New(`(?i)pass|pwd|secret|token$|key$|credential|signature|^(pw|pin|sig|auth|code)$`)
	// publicName matches the names of JSON members that describe an account or a server.
	publicName = lazyregexp.New(`(?i)(^|[_.-])(type|kind|(host|user|db)?name|host|server|port|user|database|` +
		`schema|engine|region|bucket|project|account|email|domain|id|ur[il]|endpoint|scopes?|version|sslmode)$`)
	// userinfo matches the user and the optional password of a URL.
	userinfo = lazyregexp.New(`://([^\s:/?#]*)(?::([^\s/]*))?@`)
	// parameter matches NAME=VALUE in the query of a URL, or in a libpq or ODBC connection string.
	parameter = lazyregexp.New(`(?:^|[?&#;\s])([\w.-]+)=(?:'([^']*)'|\{([^}]*)\}|([^&;\s]+))`)
	// pathToken matches a URL whose path ends with a token, as the URL of a webhook does.
	pathToken = lazyregexp.New(`^https?://[^\s?#]+/([\w-]*[A-Za-z0-9]{20}[\w-]*)/?(?:$|\?)`)
)

const (
	// minUnnamed is the minimum length, in bytes, of a part whose name does not show whether it is
	// secret.
	minUnnamed = 8
	// maxNesting limits how often Parts looks for parts inside of a part.
	maxNesting = 4
)

// Parts returns the secret parts of a structured value, which a program may print on their own:
//
//   - In a URL or a connection string: the password, a token that stands in place of the user or at
//     the end of the path, and parameters with names such as "token".
//   - In a JSON object or array: members with names such as "password", and all other strings of at
//     least 8 bytes, except under names such as "host" or "type".
//
// Parts shorter than spelling.MinLen are left out.
func Parts(value []byte) [][]byte {
	var p parts
	p.search(string(value), 0)
	return p
}

// Credentials returns what to hide of a variable that is not known to be secret: the value if the
// name suggests a credential, or its Parts if it has a URL with a password.
func Credentials(name, value string) [][]byte {
	switch {
	case len(value) >= spelling.MinLen && secretName().MatchString(name):
		return [][]byte{[]byte(value)}
	case slices.ContainsFunc(userinfo().FindAllStringSubmatch(value, -1), func(m []string) bool { return m[2] != "" }):
		return Parts([]byte(value))
	}
	return nil
}

var setting = lazyregexp.New(`^(?i:\d{1,3}|\d\.\d{1,5}|\de-\d|true|false)$`)

// IsSetting reports whether a variable is a small number or a boolean, such as EPOCHS=3 from an
// imported .env file, and its name does not suggest a credential. Masking such a value would protect
// nothing, and destroy the metrics that a job prints.
func IsSetting(name string, value []byte) bool {
	return setting().Match(value) && !secretName().MatchString(name)
}

type parts [][]byte

func (p *parts) add(part string) {
	if len(part) >= spelling.MinLen {
		*p = append(*p, []byte(part))
	}
}

// addEscaped adds a part of a URL, both as it is written and decoded.
func (p *parts) addEscaped(part string) {
	p.add(part)
	if decoded, err := url.PathUnescape(part); err == nil && decoded != part {
		p.add(decoded)
	}
}

func (p *parts) search(text string, nesting int) {
	if nesting > maxNesting {
		return
	}
	if isJSON([]byte(text)) {
		var tree any
		d := json.NewDecoder(strings.NewReader(text))
		d.UseNumber()
		if d.Decode(&tree) == nil {
			p.walk("", tree, nesting)
		}
		return
	}
	for _, m := range userinfo().FindAllStringSubmatch(text, -1) {
		p.addEscaped(m[2])
		if len(m[1]) >= window {
			p.addEscaped(m[1])
		}
	}
	for _, m := range parameter().FindAllStringSubmatch(strings.ReplaceAll(text, "?", " ?"), -1) {
		if secretName().MatchString(m[1]) {
			p.addEscaped(m[2] + m[3] + m[4])
		}
	}
	if m := pathToken().FindStringSubmatch(text); m != nil {
		p.add(m[1])
	}
}

// walk adds the secret parts of a decoded JSON value that is stored under the given name.
func (p *parts) walk(name string, tree any, nesting int) {
	switch v := tree.(type) {
	case map[string]any:
		for member, inner := range v {
			p.walk(member, inner, nesting)
		}
	case []any:
		for _, inner := range v {
			p.walk(name, inner, nesting)
		}
	case json.Number:
		if secretName().MatchString(name) {
			p.add(v.String())
		}
	case string:
		if secretName().MatchString(name) || len(v) >= minUnnamed && !publicName().MatchString(name) {
			p.add(v)
		}
		p.search(v, nesting+1)
	}
}

// isJSON reports whether v is a JSON object or array.
func isJSON(v []byte) bool {
	v = bytes.TrimSpace(v)
	return len(v) > 0 && (v[0] == '{' || v[0] == '[') && json.Valid(v)
}
