package wire

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// MaxDepth is the maximum nesting depth of a JSON request body.
const MaxDepth = 64

// Body is a JSON object in a request. Bodies are not decoded into structs, because encoding/json matches
// struct fields case-insensitively.
//
// Errors from encoding/json are never returned to the client, because they quote the input, which
// may be secret.
type Body map[string]json.RawMessage

// Body parses the body as JSON, regardless of its content type. An empty body and null count as an
// empty object.
func (r Request) Body() (Body, error) {
	text, err := io.ReadAll(r.HTTP.Body)
	defer clear(text)
	if err != nil {
		return nil, err // the server enforces its limits on request bodies by failing the read
	}
	return ParseBody(text)
}

// ParseBody is like Request.Body, for a body that has been read.
func ParseBody(text []byte) (o Body, _ error) {
	if len(bytes.TrimSpace(text)) == 0 {
		return nil, nil
	}
	if !utf8.Valid(text) || json.Unmarshal(text, &o) != nil {
		return nil, Invalid("failed to parse JSON input: the body must be one JSON object in UTF-8")
	}
	return o, checkLossless(text)
}

// checkLossless rejects valid JSON that encoding/json would silently alter: lone surrogates and
// duplicate names (RFC 7493, sections 2.1 and 2.3). It also enforces MaxDepth.
func checkLossless(text []byte) error {
	var open []map[string]bool // member names seen so far, for each open object or array
	var last []byte            // the most recent JSON string, including its quotes
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '{', '[':
			if open = append(open, nil); len(open) > MaxDepth {
				return Invalid("the body is nested more than %d levels deep", MaxDepth)
			}
		case '}', ']':
			open = open[:len(open)-1]
		case '"':
			if last = leadingString(text[i:]); last == nil {
				return Invalid(
					"a string has half of a surrogate pair, which is not text: store such a value as base64")
			}
			i += len(last) - 1
		case ':':
			name, top := Unquote(last), len(open)-1
			if open[top][name] {
				return Invalid("an object has a duplicate name, before byte %d of the body", i)
			}
			if open[top] == nil {
				open[top] = map[string]bool{}
			}
			open[top][name] = true
		}
	}
	return nil
}

// leadingString returns the JSON string at the start of text, which must be valid JSON. It returns
// nil if the string contains a lone surrogate.
func leadingString(text []byte) []byte {
	escaped := func(at int) rune {
		if text[at] != '\\' || text[at+1] != 'u' {
			return 0
		}
		n, _ := strconv.ParseUint(string(text[at+2:at+6]), 16, 16)
		return rune(n)
	}
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] != '\\' {
			continue
		}
		if r := escaped(i); utf16.IsSurrogate(r) {
			if i += 6; utf16.DecodeRune(r, escaped(i)) == utf8.RuneError {
				return nil
			}
		}
		i++
	}
	return text[:i+1]
}

// Unquote decodes a JSON string. It returns any other JSON value unchanged.
func Unquote(value []byte) (text string) {
	if IsNull(value) || json.Unmarshal(value, &text) != nil {
		return string(value)
	}
	return text
}

// IsNull reports whether a value is missing or null.
func IsNull(value []byte) bool { return len(value) == 0 || string(value) == "null" }

// Object returns the JSON object under key, or nil if there is none.
func (o Body) Object(key string) (member Body, _ error) {
	if !IsNull(o[key]) && json.Unmarshal(o[key], &member) != nil {
		return nil, Invalid("%s must be a JSON object", key)
	}
	return member, nil
}

// Text returns the value under key, which must be a non-empty string.
func (o Body) Text(key string) (text string, _ error) {
	if json.Unmarshal(o[key], &text) != nil || text == "" {
		return "", Invalid("missing %s: send it as a string", key)
	}
	return text, nil
}

// Seconds parses the duration under key, such as 3600, "3600", "1h" or "2d", into seconds. It
// returns 0 if the key is missing.
func (o Body) Seconds(key string) (int64, error) {
	text := Unquote(o[key])
	if IsNull(o[key]) || text == "" {
		return 0, nil
	}
	digits, days := strings.CutSuffix(text, "d")
	if n, err := strconv.ParseUint(digits, 10, 40); err == nil {
		if days {
			n *= 24 * 60 * 60
		}
		return int64(n), nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0, Invalid(`%s must be a number of seconds, or a duration such as "1h"`, key)
	}
	return int64(d / time.Second), nil
}

// Number parses a non-negative integer, which may be in quotes. The `what` argument names the value
// in the error message.
func Number(what string, value []byte) (uint32, error) {
	n, err := strconv.ParseUint(Unquote(value), 10, 32)
	if err != nil {
		return 0, Invalid("%s must be a whole number, 0 or more", what)
	}
	return uint32(n), nil
}
