package harness

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWriteSectionKeepsTheOtherSections(t *testing.T) {
	path := filepath.Join(t.TempDir(), "page.md")
	for _, section := range []string{
		"## A\n\nold\n\n### Detail\n", "## B\n\nold\n", "## C\n\nkept\n", "## B\n\nnew\n", "## A\n\nnew\n",
	} {
		if err := WriteSection(path, section); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(path)
	if want := "## A\n\nnew\n\n## B\n\nnew\n\n## C\n\nkept\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
