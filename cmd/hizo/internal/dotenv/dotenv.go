// Package dotenv reads environment files.
//
//	# a comment
//	PLAIN=value               # spaces around the value are removed; " #" begins a comment
//	export ALSO=value
//	SINGLE='no escapes: $and \n stay; may span
//	several lines'
//	DOUBLE="escapes \n \r \t \" \\ \$ work; may span
//	several lines"
//	REFERENCE=hizo://vault/path#field
//
// Variables are not expanded: '$' is a literal character. Each name may occur only once.
package dotenv

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// Limits of an environment file.
const (
	MaxFile      = 1 << 20 // maximum file size, in bytes
	MaxVariables = 4096
)

// Variable is a variable defined in an environment file.
type Variable struct {
	Name, Value string
	Line        int
}

// Error is a syntax error with its line number. It never quotes the file, which may contain
// secrets.
type Error struct {
	Line   int
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

// ValidName reports whether s is a valid variable name in all shells.
func ValidName(s string) bool {
	for i, c := range []byte(s) {
		switch {
		case 'A' <= c && c <= 'Z', 'a' <= c && c <= 'z', c == '_':
		case '0' <= c && c <= '9' && i > 0:
		default:
			return false
		}
	}
	return s != ""
}

// Parse parses the text of an environment file.
func Parse(text string) ([]Variable, error) {
	p := &parser{text: strings.TrimPrefix(text, "\ufeff"), line: 1}
	switch {
	case len(text) > MaxFile:
		return nil, &Error{Line: 1, Reason: fmt.Sprintf("the file is larger than %d bytes", MaxFile)}
	case !utf8.ValidString(text):
		return nil, &Error{Line: 1, Reason: "the file is not UTF-8"}
	case strings.ContainsRune(text, 0):
		return nil, &Error{Line: 1, Reason: "the file has a NUL byte, which no variable can hold"}
	}
	p.text = strings.ReplaceAll(p.text, "\r\n", "\n")
	var out []Variable
	seen := map[string]int{}
	for {
		p.skipBlank()
		if p.text == "" {
			return out, nil
		}
		v, err := p.variable()
		if err != nil {
			return nil, err
		}
		if line, twice := seen[v.Name]; twice {
			return nil, &Error{
				Line: v.Line, Reason: fmt.Sprintf("%s is set a second time (first in line %d)", v.Name, line),
			}
		}
		seen[v.Name] = v.Line
		if out = append(out, v); len(out) > MaxVariables {
			return nil, &Error{Line: v.Line, Reason: fmt.Sprintf("more than %d variables", MaxVariables)}
		}
	}
}

type parser struct {
	text string // remaining input
	line int
}

// take removes and returns the next n bytes.
func (p *parser) take(n int) string {
	s := p.text[:n]
	p.line += strings.Count(s, "\n")
	p.text = p.text[n:]
	return s
}

// skipBlank removes empty lines and comments.
func (p *parser) skipBlank() {
	for {
		p.take(len(p.text) - len(strings.TrimLeft(p.text, " \t\n")))
		if !strings.HasPrefix(p.text, "#") {
			return
		}
		p.restOfLine()
	}
}

func (p *parser) restOfLine() string {
	if n := strings.IndexByte(p.text, '\n'); n >= 0 {
		return p.take(n)
	}
	return p.take(len(p.text))
}

func (p *parser) variable() (Variable, error) {
	v := Variable{Line: p.line}
	reject := func(reason string) (Variable, error) { return v, &Error{Line: v.Line, Reason: reason} }
	if rest, ok := strings.CutPrefix(p.text, "export"); ok && rest != "" && (rest[0] == ' ' || rest[0] == '\t') {
		p.take(len(p.text) - len(strings.TrimLeft(rest, " \t")))
	}
	n := strings.IndexAny(p.text, "=\n")
	if n < 0 || p.text[n] != '=' {
		return reject("this is not NAME=VALUE")
	}
	v.Name = strings.TrimRight(p.take(n), " \t")
	if !ValidName(v.Name) {
		return reject("the name before '=' is not made of letters, digits and '_'")
	}
	p.take(1)
	p.take(len(p.text) - len(strings.TrimLeft(p.text, " \t")))
	if p.text == "" || p.text[0] != '\'' && p.text[0] != '"' {
		v.Value = plain(p.restOfLine())
		return v, nil
	}
	quote := p.text[0]
	p.take(1)
	value, ok := p.quoted(quote)
	if !ok {
		return reject("a quote is not closed")
	}
	v.Value = value
	if rest := strings.TrimLeft(p.restOfLine(), " \t"); rest != "" && rest[0] != '#' {
		return reject("there is text after the closing quote")
	}
	return v, nil
}

// plain strips a trailing comment from an unquoted value. A '#' starts a comment only after white
// space, because secret references also contain '#'.
func plain(s string) string {
	if strings.HasPrefix(s, "#") {
		return ""
	}
	for i := 1; i < len(s); i++ {
		if s[i] == '#' && (s[i-1] == ' ' || s[i-1] == '\t') {
			s = s[:i]
			break
		}
	}
	return strings.TrimRight(s, " \t")
}

// quoted reads up to the closing quote.
func (p *parser) quoted(quote byte) (string, bool) {
	if quote == '\'' {
		n := strings.IndexByte(p.text, quote)
		if n < 0 {
			return "", false
		}
		s := p.take(n)
		p.take(1)
		return s, true
	}
	var b strings.Builder
	for i := 0; i < len(p.text); i++ {
		switch c := p.text[i]; {
		case c == quote:
			p.take(i + 1)
			return b.String(), true
		case c == '\\' && i+1 < len(p.text):
			i++
			b.WriteString(unescape(p.text[i]))
		default:
			b.WriteByte(c)
		}
	}
	return "", false
}

// unescape returns the text for the escape "\c". An unknown escape stays as it is.
func unescape(c byte) string {
	switch c {
	case 'n':
		return "\n"
	case 'r':
		return "\r"
	case 't':
		return "\t"
	case '"', '\\', '$', '`':
		return string(rune(c))
	}
	return "\\" + string([]byte{c})
}
