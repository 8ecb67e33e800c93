package cli

import (
	"bytes"
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"unicode"

	"github.com/goccy/go-yaml"
)

// For any untrusted text, the output decodes to exactly that text and contains no terminal control
// characters.
func FuzzFormats(f *testing.F) {
	f.Add("plain", "two\nlines\n")
	f.Add("\x1b[31m", "left\u202eright")
	f.Add("- a: [b]", "\U000e0001 #x")
	f.Add("true", " 12 ")
	f.Fuzz(func(t *testing.T, a, b string) {
		want := map[string]string{"a": strings.ToValidUTF8(a, "?"), "b": strings.ToValidUTF8(b, "?")}
		compact, err := MarshalJSON(want)
		if err != nil {
			t.Fatal(err)
		}
		for _, format := range []string{"json", "yaml"} {
			text, err := Encode(format, compact)
			if err != nil {
				t.Fatal(err)
			}
			if i := bytes.IndexFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }); i >= 0 {
				t.Fatalf("%s: %q is not for terminals", format, text)
			}
			var got map[string]string
			unmarshal := json.Unmarshal
			if format == "yaml" {
				unmarshal = func(b []byte, v any) error { return yaml.Unmarshal(b, v) }
			}
			if err := unmarshal(text, &got); err != nil || !maps.Equal(got, want) {
				t.Fatalf("%s: %q: got %q, %v, want %q", format, text, got, err, want)
			}
		}
	})
}
