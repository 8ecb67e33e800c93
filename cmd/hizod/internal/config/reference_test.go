package config

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite docs/reference/configuration.md")

// The configuration reference must have a valid example, and describe exactly the keys that exist.
func TestReference(t *testing.T) {
	const path = "../../../../docs/reference/configuration.md"
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, example, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ = strings.Cut(example, "```\n")
	if _, err := Parse([]byte(example)); err != nil {
		t.Errorf("the example is invalid: %v", err)
	}
	testenv.CheckPage(t, path,
		"\n## Top-level settings\n"+describeSection(t, fieldComments(t), "", reflect.TypeFor[Config]()), *update)
}

// fieldComments returns the comments of this package's struct fields, keyed by TYPE.FIELD.
func fieldComments(t *testing.T) map[string]string {
	comments := map[string]string{}
	paths, _ := filepath.Glob("*.go")
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		var typeName string
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.TypeSpec:
				typeName = n.Name.Name
			case *ast.Field:
				if n.Tag != nil && len(n.Names) == 1 {
					comments[typeName+"."+n.Names[0].Name] = strings.Join(strings.Fields(n.Doc.Text()), " ")
				}
			}
		}
	}
	return comments
}

// describeSection returns the list of a section's settings, followed by its subsections.
func describeSection(t *testing.T, comments map[string]string, prefix string, section reflect.Type) string {
	var settings, subsections string
	for field := range section.Fields() {
		if field.Tag.Get("yaml") == "-" {
			continue
		}
		key, comment, of := prefix+field.Tag.Get("yaml"), comments[section.Name()+"."+field.Name], field.Type
		if !strings.HasSuffix(comment, ".") {
			t.Errorf("%s needs a comment in full sentences", key)
		}
		switch of.Kind() {
		case reflect.Map:
			key, of = key+".NAME", of.Elem()
		case reflect.Pointer:
			of = of.Elem()
		}
		if of.Kind() != reflect.Struct {
			settings += fmt.Sprintf("- `%s` (%s): %s\n", key, typeName(of), comment)
			continue
		}
		level := "##"
		if prefix != "" {
			level = "###"
		}
		subsections += fmt.Sprintf("\n%s `%s`\n\n%s\n", level, key, comment) + describeSection(t, comments, key+".", of)
	}
	return "\n" + settings + subsections
}

func typeName(of reflect.Type) string {
	switch {
	case of == reflect.TypeFor[time.Duration]():
		return "duration"
	case of.Kind() == reflect.Slice:
		return "list of " + typeName(of.Elem()) + "s"
	case of.Kind() == reflect.String:
		return "string"
	case of.Kind() == reflect.Bool:
		return "boolean"
	case of.Kind() == reflect.Float64:
		return "number"
	}
	return "integer"
}
