// Package display formats text for people to read. The CLI, the web UI and the audit report share it.
package display

import (
	"bytes"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/hizo/hizo/api/hizov1"
)

// Printable escapes control and invisible characters, which a terminal would interpret or hide. Use
// it for untrusted text, such as names and reasons that other users wrote.
func Printable(s string) string {
	clean := func(r rune) bool { return r == utf8.RuneError || r != ' ' && !unicode.IsPrint(r) }
	if strings.IndexFunc(s, clean) < 0 {
		return s
	}
	var b strings.Builder
	for i, r := range s {
		switch {
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\t':
			b.WriteString(`\t`)
		case r == utf8.RuneError && !strings.HasPrefix(s[i:], "\uFFFD"):
			fmt.Fprintf(&b, `\x%02x`, s[i])
		case r == utf8.RuneError || r == ' ' || unicode.IsPrint(r):
			b.WriteRune(r)
		default:
			fmt.Fprintf(&b, `\u%04x`, r)
		}
	}
	return b.String()
}

// EscapeJSON escapes control and invisible characters, which a terminal would interpret or hide.
// JSON encoders leave most such characters unescaped. Escaping does not change the decoded value.
func EscapeJSON(compact []byte) []byte {
	hidden := func(r rune) bool { return r >= 0x7f && !unicode.IsPrint(r) }
	if !bytes.ContainsFunc(compact, hidden) {
		return compact
	}
	var b []byte
	for _, r := range string(compact) {
		switch {
		case !hidden(r):
			b = utf8.AppendRune(b, r)
		case r > 0xffff:
			high, low := utf16.EncodeRune(r)
			b = fmt.Appendf(b, `\u%04x\u%04x`, high, low)
		default:
			b = fmt.Appendf(b, `\u%04x`, r)
		}
	}
	return b
}

// Duration formats a number of seconds as a duration without trailing zero units, such as 24h
// instead of 24h0m0s.
func Duration(seconds int64) string {
	text := (time.Duration(seconds) * time.Second).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// Schedule formats the schedule of a rotation.
func Schedule(r *hizov1.Rotation) string {
	text := "every " + Duration(r.GetEverySeconds())
	if r.GetCron() != "" {
		text = r.GetCron()
	}
	if r.GetZone() != "" {
		text += " " + r.GetZone()
	}
	if r.GetWindow() != "" {
		text += ", in " + r.GetWindow()
	}
	return text
}

// Size formats a size in bytes for display.
func Size(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	case n >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
}

// Plural returns an integer and a noun, such as "1 secret" or "2 policies".
func Plural(n any, noun string) string {
	count := fmt.Sprint(n)
	switch {
	case count == "1":
	case strings.HasSuffix(noun, "cy"), strings.HasSuffix(noun, "ty"), strings.HasSuffix(noun, "ry"):
		noun = noun[:len(noun)-1] + "ies"
	case strings.HasSuffix(noun, "s"):
		noun += "es"
	default:
		noun += "s"
	}
	return count + " " + noun
}
