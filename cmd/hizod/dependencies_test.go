package main

import (
	"os"
	"regexp"
	"testing"

	"golang.org/x/mod/modfile"
)

// docs/internals/dependencies.md must explain exactly the modules that Hizo depends on directly.
func TestDependenciesAreExplained(t *testing.T) {
	const page = "../../docs/internals/dependencies.md"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	explained := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| `([^`]+)`").FindAllSubmatch(text, -1) {
		explained[string(row[1])] = true
	}
	text, err = os.ReadFile("../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	file, err := modfile.Parse("go.mod", text, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range file.Require {
		if !r.Indirect && !explained[r.Mod.Path] {
			t.Errorf("%s does not explain %s", page, r.Mod.Path)
		}
		if !r.Indirect {
			delete(explained, r.Mod.Path)
		}
	}
	for path := range explained {
		t.Errorf("%s explains %s, which is not in go.mod", page, path)
	}
}
