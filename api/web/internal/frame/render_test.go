package frame

import (
	"os/exec"
	"strings"
	"testing"
)

// Anyone can craft a link to the search or the audit log, and the link's text ends up in a command that
// users paste into a shell.
func TestCommandsHaveNoControlCharacters(t *testing.T) {
	for text, want := range map[string]string{
		`a\'b $c ü`: `a\'b $c ü`, "a\x15b\rc\x1bd\u202e": "a\ufffdb\ufffdc\ufffdd\ufffd",
	} {
		if got, err := exec.Command("sh", "-c", Command("printf %s.", text)).Output(); string(got) != want+"." {
			t.Errorf("%q arrives as %q: %v", text, got, err)
		}
	}
}

func TestCommandsAreSafeToPaste(t *testing.T) {
	args := []string{"ml/db", "a b", "it's", "$(echo x)", "`echo x`", "a\nb", "*", "~", "#", ""}
	got, err := exec.Command("sh", "-c", Command("printf '%s|'", args...)).Output()
	if want := strings.Join(args, "|") + "|"; err != nil || string(got) != want {
		t.Errorf("the shell saw %q (%v), want %q", got, err, want)
	}
}
