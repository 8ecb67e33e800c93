// Command sentences prints a random sample of this repository's sentences, for readability reviews.
//
//	sentences -root ROOT -seed 1 -n 100
//
// From Go files, it samples package comments, comments of exported declarations, help texts and
// error messages. It also samples the prose of Markdown pages. Each output line has a sentence, its
// position, and the declaration or heading that it belongs to. The same seed on the same source
// gives the same sample. The target is that a reader who does not know the project misunderstands
// at most 3 of 100 sentences.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// sentence is one sentence with its source position. The `about` field names the declaration, flag
// or heading that the sentence belongs to.
type sentence struct {
	file  string
	line  int
	about string
	text  string
}

func main() {
	root := flag.String("root", ".", "root of the repository")
	seed := flag.Uint64("seed", 1, "seed of the random choice")
	n := flag.Int("n", 100, "number of sentences")
	flag.Parse()
	all, err := collect(*root)
	if err != nil {
		fmt.Fprintln(os.Stderr, "sentences:", err)
		os.Exit(1)
	}
	for i, s := range draw(all, *seed, *n) {
		fmt.Printf("%d. %s:%d (%s): %s\n", i+1, s.file, s.line, s.about, s.text)
	}
}

// draw returns n random sentences, in source order.
func draw(all []sentence, seed uint64, n int) []sentence {
	drawn := slices.Clone(all)
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(drawn), func(i, j int) { drawn[i], drawn[j] = drawn[j], drawn[i] })
	drawn = drawn[:min(n, len(drawn))]
	slices.SortFunc(drawn, func(a, b sentence) int { return cmp.Or(strings.Compare(a.file, b.file), a.line-b.line) })
	return drawn
}

// collect returns the sentences of all Go files and Markdown pages in the given directory tree. It
// skips tests, generated code and test data.
func collect(root string) (all []sentence, err error) {
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		name := entry.Name()
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			if path != root && (name == "testdata" || name == "build" || strings.HasPrefix(name, ".")) {
				return filepath.SkipDir
			}
			return nil
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		relative, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		switch {
		case strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") &&
			!strings.HasSuffix(name, ".pb.go"):
			found, err := inGo(relative, source)
			all = append(all, found...)
			return err
		case strings.HasSuffix(name, ".md"):
			all = append(all, inMarkdown(relative, string(source))...)
		}
		return nil
	})
	return all, err
}

func inGo(file string, source []byte) (found []sentence, err error) {
	set := token.NewFileSet()
	tree, err := parser.ParseFile(set, file, source, parser.ParseComments)
	if err != nil {
		return nil, err
	}
	add := func(pos token.Pos, about, text string) {
		found = append(found, split(file, set.Position(pos).Line, about, text)...)
	}
	comment := func(doc *ast.CommentGroup, about string) {
		if doc != nil {
			add(doc.Pos(), about, prose(doc.Text()))
		}
	}
	comment(tree.Doc, "package "+tree.Name.Name)
	ast.Inspect(tree, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Name.IsExported() {
				comment(node.Doc, "func "+node.Name.Name)
			}
		case *ast.GenDecl:
			for _, spec := range node.Specs {
				if t, ok := spec.(*ast.TypeSpec); ok && t.Name.IsExported() {
					comment(node.Doc, "type "+t.Name.Name)
				}
			}
		case *ast.Field:
			if len(node.Names) > 0 && node.Tag != nil {
				tag, _ := strconv.Unquote(node.Tag.Value)
				add(node.Pos(), "help of "+node.Names[0].Name, reflect.StructTag(tag).Get("help"))
			}
		case *ast.CallExpr:
			if text, ok := message(node); ok {
				add(node.Pos(), "error message", text)
			}
		}
		return true
	})
	return found, nil
}

// message returns the message literal from a call to errors.New or fmt.Errorf.
func message(call *ast.CallExpr) (string, bool) {
	f, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) == 0 || f.Sel.Name != "New" && f.Sel.Name != "Errorf" {
		return "", false
	}
	from, ok := f.X.(*ast.Ident)
	text, isText := call.Args[0].(*ast.BasicLit)
	if !ok || !isText || text.Kind != token.STRING || from.Name != "errors" && from.Name != "fmt" {
		return "", false
	}
	value, err := strconv.Unquote(text.Value)
	return value, err == nil
}

// prose returns a comment without its indented lines, which are drawings, tables and code.
func prose(text string) string {
	var kept []string
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "\t") && !strings.HasPrefix(line, "  ") {
			kept = append(kept, strings.TrimSpace(line))
		}
	}
	return strings.Join(kept, " ")
}

// inMarkdown returns the sentences of paragraphs and list items. It skips tables, code, headings
// and HTML comments.
func inMarkdown(file, text string) (found []sentence) {
	about, code := "page", false
	var paragraph []string
	begun := 0
	end := func() {
		found = append(found, split(file, begun, about, strings.Join(paragraph, " "))...)
		paragraph = nil
	}
	line := 0
	for raw := range strings.Lines(text) {
		line++
		trimmed := strings.TrimSpace(raw)
		fence := strings.HasPrefix(trimmed, "```")
		heading, isHeading := strings.CutPrefix(strings.TrimLeft(trimmed, "#"), " ")
		isHeading = isHeading && strings.HasPrefix(trimmed, "#")
		skipped := trimmed == "" || strings.HasPrefix(trimmed, "|") || strings.HasPrefix(trimmed, "<!--")
		item := strings.HasPrefix(trimmed, "- ") || strings.HasPrefix(trimmed, "* ") || numbered.MatchString(trimmed)
		if fence || code || isHeading || item || skipped {
			end()
		}
		switch {
		case fence:
			code = !code
		case code || skipped:
		case isHeading:
			about = heading
		default:
			if len(paragraph) == 0 {
				begun = line
				trimmed = strings.TrimPrefix(trimmed, "- ")
			}
			paragraph = append(paragraph, trimmed)
		}
	}
	end()
	return found
}

var (
	numbered = regexp.MustCompile(`^[0-9]+\. `)
	endings  = regexp.MustCompile("[.!?][)`*_\"]*\\s+([A-Z`*_\"(])")
)

const shortest = 5 // minimum sentence length in words; shorter texts are labels

func split(file string, line int, about, text string) (found []sentence) {
	text = strings.Join(strings.Fields(text), " ")
	for text != "" {
		next := len(text)
		if at := endings.FindStringSubmatchIndex(text); at != nil {
			next = at[2]
		}
		if one := strings.TrimSpace(text[:next]); len(strings.Fields(one)) >= shortest {
			found = append(found, sentence{file, line, about, one})
		}
		text = text[next:]
	}
	return found
}
