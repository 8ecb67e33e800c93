package httpkey

import (
	"strings"
	"testing"
)

func TestDescriptionIsBounded(t *testing.T) {
	for _, text := range []string{strings.Repeat("- a: b\n", 400), "a: b\n#" + strings.Repeat("x", 8<<10)} {
		if _, err := parseDescription(text); err == nil || !strings.Contains(err.Error(), "at most") {
			t.Errorf("%.20q: %v", text, err)
		}
	}
}
