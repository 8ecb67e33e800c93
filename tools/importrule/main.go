// Command importrule checks the layout of this repository: the direction of imports, the size of
// packages, and that all outgoing connections use one package. The rules are in rule.go.
//
//	importrule ROOT
//
// It reads all Go files below ROOT, regardless of build tags. It skips nested modules, testdata and
// hidden directories. It prints each violation, and exits with status 1 if there are violations or
// ROOT has no Go files.
package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: importrule ROOT")
		os.Exit(2)
	}
	violations, files, err := check(os.Args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, "importrule:", err)
		os.Exit(1)
	}
	for _, v := range violations {
		fmt.Println(v)
	}
	if len(violations) > 0 {
		fmt.Fprintf(os.Stderr, "importrule: %d violations\n", len(violations))
		os.Exit(1)
	}
	fmt.Printf("importrule: %d files, no violation\n", files)
}

// check checks the Go files below root. It returns one message per violation, and the number of
// files that it read.
func check(root string) (violations []string, files int, err error) {
	sizes, imports := map[string]size{}, map[string][]string{}
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if path != root && skipDir(path, entry.Name()) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		files++
		found, err := checkFile(root, path, sizes, imports)
		violations = append(violations, found...)
		return err
	})
	if err == nil && files == 0 {
		err = fmt.Errorf("no Go file below %s: nothing was checked", root)
	}
	for _, dir := range slices.Sorted(maps.Keys(sizes)) {
		if why := sizeViolation(dir, sizes[dir]); why != "" {
			violations = append(violations, dir+": "+why)
		}
	}
	return append(violations, linkViolations(imports)...), files, err
}

func skipDir(path, name string) bool {
	if name == "testdata" || name == "vendor" || name[0] == '.' || name[0] == '_' {
		return true
	}
	_, err := os.Stat(filepath.Join(path, "go.mod"))
	return err == nil
}

func checkFile(root, path string, sizes map[string]size, imports map[string][]string) ([]string, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, path, source, parser.SkipObjectResolution|parser.ParseComments)
	if err != nil {
		return nil, err
	}
	relative, err := filepath.Rel(root, path)
	if err != nil {
		return nil, err
	}
	dir := filepath.ToSlash(filepath.Dir(relative))
	test := strings.HasSuffix(path, "_test.go")
	if !test && !ast.IsGenerated(file) {
		sizes[dir] = size{sizes[dir].lines + bytes.Count(source, []byte("\n")), sizes[dir].files + 1}
	}
	var violations []string
	if !test {
		for _, at := range outboundViolations(filepath.ToSlash(relative), file) {
			violations = append(violations, fmt.Sprintf("%s:%d: outgoing connections must use %s",
				filepath.ToSlash(relative), set.Position(at).Line, outbound))
		}
	}
	for _, spec := range file.Imports {
		target, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return nil, err
		}
		if !test {
			imports[dir] = append(imports[dir], target)
		}
		if why := violation(dir, test, target); why != "" {
			line := set.Position(spec.Pos()).Line
			violations = append(violations, fmt.Sprintf("%s:%d: import %q: %s", filepath.ToSlash(relative),
				line, target, why))
		}
	}
	return violations, nil
}
