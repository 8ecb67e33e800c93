package proxy

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

var (
	// escapeSequence matches a percent-encoded byte, and the %uXXXX form that IIS accepts.
	escapeSequence = lazyregexp.New(`%([[:xdigit:]]{2}|[uU][[:xdigit:]]{4})`)
	// overlongUTF8 lists the leading bytes of overlong UTF-8 encodings of ASCII characters. These
	// encodings are invalid, but some servers decode them.
	overlongUTF8 = []string{"\xc0", "\xc1", "\xe0\x80", "\xf0\x80", "\xf8\x80", "\xfc\x80"}
)

// requestPath returns a request's path as the job sent it, but escapes any bytes that RFC 3986 does
// not allow in a path. URL.EscapedPath is not suitable: if the path contains a disallowed byte, it
// also turns %2F into a slash.
func requestPath(r *http.Request) string {
	if !strings.HasPrefix(r.RequestURI, "/") {
		return r.URL.EscapedPath()
	}
	raw, _, _ := strings.Cut(r.RequestURI, "?")
	var path []byte
	for _, b := range []byte(raw) {
		if b <= ' ' || b > '~' || strings.IndexByte("\"#<>\\^`{|}", b) >= 0 {
			path = fmt.Appendf(path, "%%%02X", b)
		} else {
			path = append(path, b)
		}
	}
	return string(path)
}

// unescapeLeniently decodes the valid escape sequences in s, and keeps other percent signs.
func unescapeLeniently(s string) string {
	return escapeSequence().ReplaceAllStringFunc(s, func(sequence string) string {
		n, _ := strconv.ParseUint(strings.TrimLeft(sequence, "%uU"), 16, 16) // the pattern has checked the digits
		if len(sequence) == len("%00") {
			return string([]byte{byte(n)})
		}
		return string(rune(n))
	})
}

// worstReading returns the worst-case interpretation of a decoded path by a chain of lenient
// servers. Those servers might decode the path again, turn full-width characters into ASCII, drop
// invalid UTF-8, and treat a backslash as a slash. ok is false if the path is percent-encoded too
// many times, or has overlong UTF-8.
func worstReading(path string) (reading string, ok bool) {
	for range 4 {
		next := norm.NFKC.String(unescapeLeniently(path))
		if next == path {
			overlong := slices.ContainsFunc(overlongUTF8, func(s string) bool { return strings.Contains(path, s) })
			return strings.ReplaceAll(strings.ToValidUTF8(path, ""), `\`, "/"), !overlong
		}
		path = next
	}
	return "", false
}

// endsPath reports whether some servers treat r as the end of a path or segment, and ignore what
// follows it.
func endsPath(r rune) bool { return r == ';' || r == '?' || r == '#' || unicode.IsControl(r) }

// onlyDescends reports whether a decoded path is safe from path traversal. It returns false if any
// server could interpret the path as leading to a parent directory or back to the root. A safe path
// stays below each of its prefixes, whatever other characters it has.
func onlyDescends(path string) bool {
	reading, ok := worstReading(path)
	parts := strings.FieldsFunc(reading, func(r rune) bool { return r == '/' || endsPath(r) })
	if end := strings.IndexFunc(reading, endsPath); end >= 0 && // the rest might become a query or a header
		(overridesMethod(strings.ReplaceAll(reading[end:], "?", "&")) || strings.ContainsAny(reading, "\r\n")) {
		return false
	}
	return ok && strings.HasPrefix(path, "/") && utf8.ValidString(path) &&
		!strings.ContainsFunc(path, unicode.IsControl) && !strings.Contains(reading, "//") &&
		!slices.ContainsFunc(parts, func(s string) bool {
			return strings.Contains(s, ".") && strings.Trim(s, ". +") == ""
		})
}

// isOneSegment reports whether every server interprets a decoded path segment as exactly one
// non-empty segment. If `last` is false, the segment also must not make a server ignore the
// segments that follow it.
func isOneSegment(segment string, last bool) bool {
	reading, ok := worstReading(segment)
	if strings.Contains(reading, "/") {
		return false
	}
	if end := strings.IndexFunc(reading, endsPath); end >= 0 {
		reading, ok = reading[:end], ok && last
	}
	return ok && strings.TrimSpace(reading) != ""
}

// isUnambiguousPath reports whether all servers interpret a decoded path in the same way.
func isUnambiguousPath(path string) bool {
	if !strings.HasPrefix(path, "/") || !utf8.ValidString(path) {
		return false
	}
	slashes := strings.Count(path, "/")
	path = norm.NFKC.String(path) // a server may normalize full-width dots and slashes to ASCII
	return strings.Count(path, "/") == slashes && !strings.Contains(path, "//") &&
		!strings.ContainsAny(path, `\;%?#`) && !strings.ContainsFunc(path, unicode.IsControl) &&
		!slices.ContainsFunc(strings.Split(path, "/"), func(s string) bool {
			return s != "" && strings.Trim(s, ". ") == ""
		})
}

// overridesMethod reports whether a query string has a parameter, such as _method, that may make a
// server use another HTTP method. It does not use url.ParseQuery, which skips some pairs that
// servers accept.
func overridesMethod(query string) bool {
	for pair := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' || r == ';' }) {
		escaped, _, _ := strings.Cut(pair, "=")
		if methodName().MatchString(unescapeLeniently(escaped)) {
			return true
		}
	}
	return false
}

// httpRule allows an HTTP method on a path. The method "*" matches any method. In the path, "*"
// matches one segment, and a final "**" matches the rest of the path.
type httpRule struct{ method, path string }

func (r httpRule) allows(method, escapedPath string) bool {
	if r.method != "*" && r.method != method && (r.method != "GET" || method != "HEAD") {
		return false
	}
	have, want := strings.Split(escapedPath, "/"), strings.Split(r.path, "/")
	for i, w := range want {
		if w == "**" {
			return true
		}
		if i == len(have) {
			return false
		}
		// Only the wildcard ** may match a segment that contains %2F, because servers disagree on
		// whether %2F separates segments.
		segment, err := url.PathUnescape(have[i])
		if err != nil || segment != w && (w != "*" || !isOneSegment(segment, i == len(have)-1)) {
			return false
		}
	}
	return len(have) == len(want)
}
