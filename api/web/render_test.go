package web

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

// Anyone can craft a link to the Find or Log screen, and the link's text ends up in a command that
// users paste into a shell.
func TestCommandsHaveNoControlCharacters(t *testing.T) {
	for text, want := range map[string]string{
		`a\'b $c ü`: `a\'b $c ü`, "a\x15b\rc\x1bd\u202e": "a\ufffdb\ufffdc\ufffdd\ufffd",
	} {
		if got, err := exec.Command("sh", "-c", command("printf %s.", text)).Output(); string(got) != want+"." {
			t.Errorf("%q arrives as %q: %v", text, got, err)
		}
	}
}

func TestTargetsCannotShowCommandsOnNow(t *testing.T) {
	line := nowLineOf(&hizov1.GetOverviewResponse_Item{Kind: "rotation.failing", Text: "The rotation fails: run `this`"})
	got, err := (&handler{templates: parseTemplates()}).render("now", nowView{
		GetOverviewResponse: &hizov1.GetOverviewResponse{}, Lines: []nowLine{line},
	})
	if err != nil || !strings.Contains(string(got), line.Text) {
		t.Errorf("%s: %v", got, err)
	}
}
