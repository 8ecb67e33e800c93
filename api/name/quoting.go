package name

import (
	"bytes"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Quoting is a function that escapes a value for one format, such as JSON, and appends the result
// to a buffer. Its errors contain no part of the value.
type Quoting func(out, value []byte) ([]byte, error)

// Quotings holds the escaping functions that users can select by name, as in {REFERENCE|json}.
var Quotings = map[string]Quoting{
	"raw":    raw,
	"url":    percent(""),
	"json":   within('"', jsonString),
	"libpq":  within('\'', libpqString),
	"pgpass": pgpass,
	"shell":  within('\'', shellString),
}

// maxQuoted is the maximum number of bytes that a Quoting function writes for one input byte.
const maxQuoted = 6

var (
	inURL       = lazyregexp.New(`://[^\s"]*$`)
	inAuthority = lazyregexp.New(`://[^\s"/?#]*$`)
	beforeHost  = lazyregexp.New(`^[^\s"/?#]*@`)
	isJSON      = lazyregexp.New(`^\s*[{\[][\s{\[]*"`)
	isLibpq     = lazyregexp.New(`^\s*(host|hostaddr|port|dbname|user|password|service|sslmode)\s*=[^;&]*$`)
	escaped     = lazyregexp.New(`\\.`)
)

// quotingAt chooses the quoting for a value from the text that precedes and follows it.
func quotingAt(before, after string) Quoting {
	open := func(quote string) bool { return strings.Count(escaped().ReplaceAllString(before, ""), quote)%2 == 1 }
	libpq := isLibpq().MatchString(before + after)
	switch {
	case inAuthority().MatchString(before) && !beforeHost().MatchString(after):
		// the value is in the host part of a URL, so keep the separators of a host:port list
		return percent(":,[]")
	case inURL().MatchString(before):
		return Quotings["url"]
	case isJSON().MatchString(before) && open(`"`):
		return jsonString
	case isJSON().MatchString(before):
		return Quotings["json"]
	case libpq && !open("'") && strings.HasSuffix(strings.TrimSpace(before), "=") && (after == "" || after[0] == ' '):
		return Quotings["libpq"]
	case libpq && open("'"):
		return libpqString
	case libpq:
		return libpqWord
	}
	return raw
}

func raw(out, value []byte) ([]byte, error) { return append(out, value...), nil }

func within(quote byte, inner Quoting) Quoting {
	return func(out, value []byte) ([]byte, error) {
		out, err := inner(append(out, quote), value)
		return append(out, quote), err
	}
}

const hexDigits = "0123456789ABCDEF"

// percent returns a Quoting that percent-encodes all bytes except the unreserved characters of RFC
// 3986 (sections 2.1 and 2.3) and the characters in `keep`.
func percent(keep string) Quoting {
	return func(out, value []byte) ([]byte, error) {
		for _, b := range value {
			if 'a' <= b|0x20 && b|0x20 <= 'z' || '0' <= b && b <= '9' || strings.IndexByte("-._~"+keep, b) >= 0 {
				out = append(out, b)
			} else {
				out = append(out, '%', hexDigits[b>>4], hexDigits[b&15])
			}
		}
		return out, nil
	}
}

// jsonString escapes a value for use inside a JSON string (RFC 8259, section 7).
func jsonString(out, value []byte) ([]byte, error) {
	if !utf8.Valid(value) {
		return nil, errors.New("the value is not UTF-8, so JSON can't hold it")
	}
	for i, b := range value {
		if b < ' ' {
			out = append(out, '\\', 'u', '0', '0', hexDigits[b>>4], hexDigits[b&15])
		} else {
			out = backslashed(out, value[i:i+1], `"\`)
		}
	}
	return out, nil
}

// libpqString escapes a value for use inside a quoted libpq value (PostgreSQL manual,
// "Keyword/Value Connection Strings").
func libpqString(out, value []byte) ([]byte, error) {
	return backslashed(out, value, `'\`), nil
}

// libpqWord escapes a value for use inside an unquoted libpq value.
func libpqWord(out, value []byte) ([]byte, error) {
	return backslashed(out, value, "'\\ \t\n\v\f\r"), nil
}

// pgpass escapes a value for use as a field of a .pgpass file (PostgreSQL manual, "The Password
// File").
func pgpass(out, value []byte) ([]byte, error) {
	if bytes.ContainsAny(value, "\r\n\x00") {
		return nil, errors.New("the value has a line break or a NUL byte, which a .pgpass file can't hold")
	}
	return backslashed(out, value, `:\`), nil
}

func shellString(out, value []byte) ([]byte, error) {
	for _, b := range value {
		if out = append(out, b); b == '\'' {
			out = append(out, `\''`...)
		}
	}
	return out, nil
}

func backslashed(out, value []byte, special string) []byte {
	for _, b := range value {
		if strings.IndexByte(special, b) >= 0 {
			out = append(out, '\\')
		}
		out = append(out, b)
	}
	return out
}
