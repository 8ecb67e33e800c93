package redact

import (
	"bytes"
	"html"
	"strconv"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// This file finds occurrences of a secret in which some characters are escaped. Different encoders
// escape different characters, so a fixed list of encoded forms cannot cover every case. The search
// assumes that letters and digits are never escaped.

const (
	maxEscape  = 8 // maximum length of an escape in characters, as in "&#x002B;" and "&equals;"
	utf32Width = 4 // bytes per character
)

// escape matches one escape sequence as used in URLs, string literals or HTML. It also matches
// numeric sequences that have been escaped twice, such as %252F.
var escape = lazyregexp.New(
	`^(?:(?:%(?:25)?|\\{1,2}x)([[:xdigit:]]{2})|\\{1,2}u([[:xdigit:]]{4})|(&#?\w+;)|\\(\W))`)

func isAlphanumeric(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9'
}

// maskEscaped overwrites each match of a value in b, and calls found with its position and length.
// It keeps NUL bytes, so that UTF-16 and UTF-32 stay valid.
func maskEscaped(b, value []byte, found func(at, length int)) {
	starts := []byte{value[0]}
	if !isAlphanumeric(value[0]) {
		starts = append([]byte(`%\&`), value[0]) // escapes first, because "\/" contains "/"
	}
	for _, start := range starts {
		for at := 0; ; at++ {
			next := bytes.IndexByte(b[at:], start)
			if next < 0 {
				break
			}
			at += next
			length := matchEscaped(b[at:], value)
			for i, c := range b[at : at+length] {
				if c != 0 {
					b[at+i] = '*'
				}
			}
			if length > 0 {
				found(at, length)
			}
		}
	}
}

// matchEscaped returns the length of the possibly escaped occurrence of `value` at the start of b,
// or 0 if there is none. It also recognizes UTF-16 and UTF-32 of either byte order, in which the
// characters are separated by one or three NUL bytes.
func matchEscaped(b, value []byte) int {
	width := 1
	if len(b) > 2 && b[1] == 0 {
		if width = 2; b[2] == 0 {
			width = utf32Width
		}
	}
	at := 0
	for len(value) > 0 {
		if at >= len(b) {
			return 0
		}
		if c := b[at]; !isAlphanumeric(value[0]) && (c == '%' || c == '\\' || c == '&') {
			if text, n := unescape(b[at:], width); n > 0 && bytes.HasPrefix(value, []byte(text)) {
				at, value = at+n*width, value[len(text):]
				continue
			}
		}
		if b[at] != value[0] && (b[at] != '+' || value[0] != ' ') {
			return 0
		}
		at, value = at+width, value[1:]
	}
	return at - width + 1
}

// unescape decodes the escape sequence at the start of b. Each character in b occupies `width`
// bytes. It returns the decoded text and the sequence's length in characters. The length is 0 if b
// does not start with an escape sequence.
func unescape(b []byte, width int) (text string, length int) {
	var head strings.Builder
	for i := 0; i < min(len(b), maxEscape*width); i += width {
		head.WriteByte(b[i])
	}
	m := escape().FindStringSubmatch(head.String())
	if m == nil {
		return "", 0
	}
	code, _ := strconv.ParseUint(m[1]+m[2], 16, 16) // fails only if both are empty
	switch {
	case m[1] != "":
		return string([]byte{byte(code)}), len(m[0])
	case m[2] != "":
		return string(rune(code)), len(m[0])
	}
	return html.UnescapeString(m[3]) + m[4], len(m[0])
}
