package display

import "testing"

func TestPrintable(t *testing.T) {
	for in, want := range map[string]string{
		"plain text, ünïcode 秘蔵": "plain text, ünïcode 秘蔵",
		"a\nb\tc":                `a\nb\tc`,
		"\x1b]0;title\x07":       `\u001b]0;title\u0007`,
		"bad\xffbyte":            `bad\xffbyte`,
		"left\u202eright":        `left\u202eright`,
		"\u009b31m":              `\u009b31m`,
		"�":                      "�",
	} {
		if got := Printable(in); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}
