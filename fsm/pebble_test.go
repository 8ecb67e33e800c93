package fsm

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

// When a package imports fsm, the compiler loads all fields and methods of its types, including
// unexported ones. If any of them mentions a Pebble type, every such package builds more slowly.
// See db.Pebble.
func TestTypesHidePebble(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, pattern := range []string{"internal/*/*.go", "snapshot/*.go"} {
		more, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, more...)
	}
	inside := map[string]bool{"Reader": true} // auditlog.Reader is not reachable from outside fsm
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		check := func(owner string, n ast.Node) {
			ast.Inspect(n, func(n ast.Node) bool {
				if s, ok := n.(*ast.SelectorExpr); ok && !inside[owner] {
					if p, ok := s.X.(*ast.Ident); ok && p.Name == "pebble" {
						t.Errorf("%s: %s mentions pebble.%s", set.Position(s.Pos()), owner, s.Sel.Name)
					}
				}
				return true
			})
		}
		for _, d := range file.Decls {
			switch d := d.(type) {
			case *ast.FuncDecl:
				if d.Recv != nil {
					owner := d.Recv.List[0].Type
					if p, ok := owner.(*ast.StarExpr); ok {
						owner = p.X
					}
					if id, ok := owner.(*ast.Ident); ok {
						check(id.Name, d.Type)
					}
				}
			case *ast.GenDecl:
				for _, s := range d.Specs {
					if s, ok := s.(*ast.TypeSpec); ok {
						check(s.Name.Name, s.Type)
					}
				}
			}
		}
	}
}
