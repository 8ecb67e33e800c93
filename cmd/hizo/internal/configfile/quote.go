package configfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// quote returns what replaces s in the file, so that the format's parser reads `text`. It escapes
// interpolations only in the bytes that are marked as inserted, so the file's own keep working.
func (f Format) quote(s scalar, text string, inserted []bool) (string, error) {
	switch f {
	case INI:
		var b strings.Builder
		for i := range len(text) {
			if text[i] == '%' && inserted[i] {
				b.WriteByte('%')
			}
			b.WriteByte(text[i])
		}
		return quoteINI(s, b.String())
	case RawINI:
		return quoteINI(s, text)
	case OmegaConf:
		text = escapeOmegaConf(text, inserted)
	}
	return doubleQuote(text, f == JSON), nil
}

// Spellings returns the values as Render writes them, without the file's own text around them.
func (f *File) Spellings(get func(Use) ([]byte, bool)) (out [][]byte) {
	for _, s := range f.slots {
		text, inserted, _ := s.fill(get) // Render reports the error
		for from, to := 0, 0; from < len(text); from = to {
			for to < len(text) && inserted[to] == inserted[from] {
				to++
			}
			if !inserted[from] {
				continue
			}
			end := to
			if strings.HasPrefix(text[to-1:], "${") { // OmegaConf's escape then precedes the last byte
				end++
			}
			if spelled := f.format.spell(s.indent, text[from:end]); spelled != "" {
				out = append(out, []byte(spelled))
			}
		}
	}
	return out
}

// spell returns an inserted value as quote writes it, without quotes. It returns "" if quote fails.
func (f Format) spell(indent, value string) string {
	ini := f == INI || f == RawINI
	if ini { // a value inside of a text can have space around it
		value = strings.TrimFunc(value, isSpace)
	}
	text, err := f.quote(scalar{indent: indent}, value, slices.Repeat([]bool{true}, len(value)))
	if err != nil || ini {
		return text
	}
	return text[1 : len(text)-1]
}

// doubleQuote returns an ASCII string literal that is valid in YAML and TOML, or else in JSON.
func doubleQuote(text string, json bool) string {
	b := []byte{'"'}
	for _, r := range text {
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', byte(r))
		case r == '\n':
			b = append(b, `\n`...)
		case ' ' <= r && r <= '~':
			b = append(b, byte(r))
		case r <= 0xffff:
			b = fmt.Appendf(b, `\u%04x`, r)
		case json:
			high, low := utf16.EncodeRune(r)
			b = fmt.Appendf(b, `\u%04x\u%04x`, high, low)
		default:
			b = fmt.Appendf(b, `\U%08x`, r)
		}
	}
	return string(append(b, '"'))
}

// escapeOmegaConf escapes each ${ that has an inserted byte. Backslashes are special to OmegaConf
// only directly before ${, where they must be doubled.
func escapeOmegaConf(text string, inserted []bool) string {
	var b strings.Builder
	for i := range len(text) {
		if strings.HasPrefix(text[i:], "${") {
			literal := inserted[i] || inserted[i+1]
			for k, double := i-1, literal; k >= 0 && text[k] == '\\'; k-- {
				if double = double || inserted[k]; double {
					b.WriteByte('\\')
				}
			}
			if literal {
				b.WriteByte('\\')
			}
		}
		b.WriteByte(text[i])
	}
	return b.String()
}

// interpolates reports whether a value between two of the literals is inside of ${…}, or of INI's
// %(…)s. It follows OmegaConf's grammar in every format, because many tools expand ${…}.
func (f Format) interpolates(literals []string) bool {
	var open []byte // the closing braces and quotes that are due
	for _, text := range literals[:len(literals)-1] {
		if f == INI && openINI().MatchString(strings.ReplaceAll(text, "%%", "")) {
			return true
		}
		for i := 0; i < len(text); i++ {
			switch c, n := text[i], len(open); {
			case c == '\\':
				i++
			case strings.HasPrefix(text[i:], "${"):
				open, i = append(open, '}'), i+1
			case n == 0:
			case c == open[n-1]:
				open = open[:n-1]
			case open[n-1] != '}': // in quotes
			case c == '{':
				open = append(open, '}')
			case c == '"' || c == '\'':
				open = append(open, c)
			}
		}
		if len(open) > 0 {
			return true
		}
	}
	return false
}

var openINI = lazyregexp.New(`%\([^)]*$`)

// isSpace is Python's str.isspace.
func isSpace(r rune) bool { return unicode.IsSpace(r) || 0x1c <= r && r <= 0x1f }

// quoteINI indents the lines of a value. INI has no quotes, so some values cannot be written.
func quoteINI(s scalar, text string) (string, error) {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		ownLine := i > 0 || s.continues
		if strings.TrimFunc(line, isSpace) != line || strings.Contains(line, "\r") ||
			ownLine && (isComment(line) || line == "" && i == len(lines)-1) {
			return "", errors.New("INI cannot hold this value, which has a carriage return, a final line break, " +
				"space around a line, or a line like a comment: pass it with --env or --secret-file")
		}
	}
	return strings.Join(lines, s.indent), nil
}

func isComment(line string) bool { return strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";") }
