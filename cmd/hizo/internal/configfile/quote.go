package configfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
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
		if text == "???" {
			return "", errors.New("OmegaConf would take the value for a missing one: pass it with --env")
		}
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
			for k := i - 1; k >= 0 && text[k] == '\\' && (literal || inserted[k]); k-- {
				b.WriteByte('\\')
			}
			if literal {
				b.WriteByte('\\')
			}
		}
		b.WriteByte(text[i])
	}
	return b.String()
}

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
