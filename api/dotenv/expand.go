package dotenv

import (
	"fmt"
	"slices"
	"strings"
)

// add appends literal text from the file to the value being parsed.
func (p *parser) add(text string) {
	p.value, p.literal = append(p.value, text...), append(p.literal, text...)
}

// substitute appends the value of another variable to the current value.
func (p *parser) substitute(name, value string) {
	if _, own := p.set[name]; !own && value != "" && !slices.Contains(p.file.Inherited, name) {
		p.file.Inherited = append(p.file.Inherited, name)
	}
	if p.expanded += len(value); value != "" {
		p.value, p.literal = append(p.value, value...), append(p.literal, 0)
	}
}

// lookup returns the value of a variable, and whether it is set.
func (p *parser) lookup(name string) (string, bool) {
	outer, inherited := p.env[name]
	value, own := p.set[name]
	if setByBash(name) || !own && !inherited && defaultInBash(name) {
		p.warn(warnBash)
	}
	if !own {
		p.v.Inherits = p.v.Inherits || name != ""
		return outer, inherited
	}
	p.v.Inherits = p.v.Inherits || p.inherits[name]
	if inherited && outer != value {
		p.warn(warnShadow)
	}
	return value, true
}

// expand appends s to the value being parsed, and expands the variables in it. If quoted is true, s
// was in double quotes, and backslash escapes are processed too. It returns an error message if a
// limit is exceeded, and "" otherwise.
func (p *parser) expand(s string, quoted bool, depth int) (reason string) {
	if depth > maxNesting {
		return fmt.Sprintf("${…} is nested more than %d times", maxNesting)
	}
	for s != "" && reason == "" {
		n := 1
		switch {
		case strings.HasPrefix(s, "${"):
			n, reason = p.braced(s, quoted, depth)
		case s[0] == '$':
			n = p.dollar(s)
		case quoted && s[0] == '\\' && len(s) > 1:
			n = 2
			p.escape(s[:2])
		default:
			if p.add(s[:1]); quoted && s[0] == '`' {
				p.warn(warnEscape)
			}
		}
		if s = s[n:]; p.expanded > maxExpanded {
			return fmt.Sprintf("the expanded values are larger than %d bytes", maxExpanded)
		}
	}
	return reason
}

// escape appends the text for a backslash and the byte after it. An unknown escape stays as it is.
func (p *parser) escape(s string) {
	if strings.Contains("abfnrtv$'`0\n", s[1:]) {
		p.warn(warnEscape)
	}
	if i := strings.Index(`abfnrtv$"\`, s[1:]); i >= 0 {
		s = "\a\b\f\n\r\t\v$\"\\"[i : i+1]
	}
	p.add(s)
}

// dollar handles a '$' at the start of s that is not followed by '{'. It appends the resulting
// text, and returns the number of bytes consumed. python-dotenv never expands $NAME, whereas Docker
// Compose and bash always do. Hizo expands it only if the variable is set, so that a password such
// as pa$word is preserved.
func (p *parser) dollar(s string) int {
	name := nameAtStart(s[1:])
	if value, set := p.lookup(name); set && name != "" {
		p.warn(warnForm)
		p.substitute(name, value)
		return 1 + len(name)
	}
	if name != "" || len(s) > 1 && strings.Contains("$0123456789!#*-?@([", s[1:2]) {
		p.warn(warnDollar)
	}
	n := 1
	if strings.HasPrefix(s, "$$") && !strings.HasPrefix(s, "$${") {
		n = 2
	}
	p.add(s[:n])
	return n
}

// braced appends the text for ${NAME} or ${NAME<operator>WORD} at the start of s, and returns the
// number of bytes that it read. The operators are -, + and ?, each with an optional ':' before it
// (POSIX Shell Command Language, section 2.6.2).
func (p *parser) braced(s string, quoted bool, depth int) (n int, reason string) {
	name := nameAtStart(s[2:])
	rest, colon := strings.CutPrefix(s[2+len(name):], ":")
	if name == "" || rest == "" || !strings.Contains("-+?", rest[:1]) && (colon || rest[0] != '}') {
		p.warn(warnDollar)
		p.add("$")
		return 1, ""
	}
	end := closingBrace(rest)
	if end < 0 {
		p.warn(warnDollar)
		p.add(s)
		return len(s), ""
	}
	n = len(s) - len(rest) + end + 1
	value, set := p.lookup(name)
	operator, word := rest[0], rest[min(1, end):end]
	// Warn about forms that python-dotenv handles differently. It supports only the ":-" operator,
	// only with plain text as the default, and it applies the default only to unset variables.
	if operator != '}' &&
		(!colon || operator != '-' || set && value == "" || strings.ContainsAny(word, "${'\"\\~\n")) {
		p.warn(warnForm)
	}
	present := set && (!colon || value != "")
	switch {
	case operator == '-' && !present, operator == '+' && present:
		return n, p.expand(word, quoted, depth+1)
	case operator == '?' && !present:
		p.missing = name
	case operator == '}' && !set:
		p.warn(warnUnset) // without the name, which may be part of a password
	default:
		p.substitute(name, value)
	}
	return n, ""
}

// closingBrace returns the index of the first '}' in s that does not close a "${" in s, or -1.
func closingBrace(s string) int {
	open := 0
	for i := range len(s) {
		switch {
		case strings.HasPrefix(s[i:], "${"):
			open++
		case s[i] == '}' && open == 0:
			return i
		case s[i] == '}':
			open--
		}
	}
	return -1
}
