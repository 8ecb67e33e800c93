package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// `hizo secret put` stands in secret.go or secret_put.go, so that everybody finds it in one guess.
func TestCommandsStandInTheFileOfTheirName(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	fileOf := map[string]string{} // by type
	for _, path := range files {
		if strings.HasSuffix(path, "_windows.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			if spec, ok := n.(*ast.TypeSpec); ok {
				fileOf[spec.Name.Name] = strings.TrimSuffix(path, ".go")
			}
			return true
		})
	}
	p, err := newParser(&cli{})
	if err != nil {
		t.Fatal(err)
	}
	var check func(*kong.Node)
	check = func(n *kong.Node) {
		if n.Leaf() && !n.Hidden {
			name := strings.NewReplacer(" ", "_", "-", "_").Replace(n.Path())
			if file := fileOf[n.Target.Type().Name()]; name != file && !strings.HasPrefix(name, file+"_") {
				t.Errorf("hizo %s stands in %s.go", n.Path(), file)
			}
		}
		for _, c := range n.Children {
			check(c)
		}
	}
	check(p.Model.Node)
}
