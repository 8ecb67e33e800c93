package testenv

import (
	"os"
	"strings"
	"testing"
)

// generatedMarker separates the handwritten introduction of a reference page from the generated
// rest.
const generatedMarker = "<!-- generated -->\n"

// CheckPage checks that the text after the line "<!-- generated -->" in the Markdown file at path
// equals `want`. If `update` is true, CheckPage replaces that text with `want` instead.
func CheckPage(t *testing.T, path, want string, update bool) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	introduction, got, ok := strings.Cut(string(page), generatedMarker)
	switch {
	case !ok:
		t.Errorf("%s lacks the line %q", path, generatedMarker)
	case got == want:
	case !update:
		t.Errorf("%s is out of date: run this test with -run %s -update", path, t.Name())
	default:
		if err := os.WriteFile(path, []byte(introduction+generatedMarker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
