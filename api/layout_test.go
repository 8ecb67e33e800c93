package api

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Each RPC's handler can be found from its name: SecretService/Inject is the method Service.Inject
// in service/secret.
func TestHandlersAreInThePackageOfTheirService(t *testing.T) {
	files, err := filepath.Glob("service/*/*.go")
	if err != nil {
		t.Fatal(err)
	}
	handlers := make(map[string]bool) // keyed by directory, receiver and method
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil {
				if p, ok := f.Recv.List[0].Type.(*ast.StarExpr); ok {
					handlers[filepath.Base(filepath.Dir(file))+"."+p.X.(*ast.Ident).Name+"."+f.Name.Name] = true
				}
			}
		}
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			dir := strings.ToLower(strings.TrimSuffix(string(service.Name()), "Service"))
			for j := range service.Methods().Len() {
				method := string(service.Methods().Get(j).Name())
				if !handlers[dir+".Service."+method] {
					t.Errorf("the handler of %s/%s is not in service/%s", service.Name(), method, dir)
				}
			}
		}
		return true
	})
}
