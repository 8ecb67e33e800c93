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

func TestPlural(t *testing.T) {
	for want, got := range map[string]string{
		"0 members": Plural(0, "member"), "1 member": Plural(uint32(1), "member"), "2 keys": Plural(2, "key"),
		"2 policies": Plural(2, "policy"), "3 server processes": Plural(3, "server process"),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
