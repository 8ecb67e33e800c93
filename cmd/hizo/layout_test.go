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

// Each command must be in a predictable file: `hizo secret put` is in internal/command/secret, in
// put.go or secret.go.
func TestCommandsAreInTheFileOfTheirName(t *testing.T) {
	files, err := filepath.Glob("internal/command/*/*.go")
	if err != nil {
		t.Fatal(err)
	}
	fileOf := map[string]string{} // file names, keyed by PACKAGE.TYPE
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
				fileOf[parsed.Name.Name+"."+spec.Name.Name] = strings.TrimSuffix(filepath.Base(path), ".go")
			}
			return true
		})
	}
	p, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	var check func(*kong.Node)
	check = func(n *kong.Node) {
		if n.Leaf() && !n.Hidden && n.Path() != "completion" {
			group, rest, _ := strings.Cut(n.Path(), " ")
			rest = strings.NewReplacer(" ", "_", "-", "_").Replace(rest)
			typ := n.Target.Type().String()
			file := fileOf[typ]
			if file != group && !strings.HasPrefix(rest+"_", file+"_") {
				t.Errorf("hizo %s is in %s.go", n.Path(), file)
			}
			if group == "logout" || group == "whoami" {
				group = "login"
			}
			if !strings.HasPrefix(typ, group+".") {
				t.Errorf("hizo %s is implemented by %s", n.Path(), typ)
			}
		}
		for _, c := range n.Children {
			check(c)
		}
	}
	check(p.Model.Node)
}
