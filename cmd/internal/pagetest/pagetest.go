// Package pagetest lets tests check that the commands and flags shown in the documentation exist in
// the program.
package pagetest

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// CheckAll checks the Markdown files in a directory tree, and fails the test for each subcommand or
// flag that does not exist in the program. It skips the changelog, which also describes earlier
// releases.
func CheckAll(t *testing.T, root string, program *kong.Node) {
	t.Helper()
	total := 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "build", "testdata"}, d.Name()):
			return fs.SkipDir
		case filepath.Ext(path) != ".md" || d.Name() == "CHANGELOG.md":
			return nil
		}
		text, err := os.ReadFile(path)
		n, mistakes := Check(string(text), program)
		for _, m := range mistakes {
			t.Errorf("%s: %s", path, m)
		}
		total += n
		return err
	})
	if err != nil || total == 0 {
		t.Errorf("%d commands found: %v", total, err)
	}
	t.Logf("%d commands checked", total)
}

var (
	inline = regexp.MustCompile("`([^`]+)`")
	quoted = regexp.MustCompile(`'[^']*'|"[^"]*"|\$\([^)]*\)`)
	end    = regexp.MustCompile("[|;&<>)`]| #| -- ")
	plain  = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
)

// Check finds the invocations of the program in the code blocks and code spans of a Markdown text.
// It returns the number of invocations, and the mistakes in them. An invocation may omit arguments
// or contain placeholders.
func Check(text string, program *kong.Node) (calls int, mistakes []string) {
	call := regexp.MustCompile("(?:^\\s*(?:- )?|[$|;&=] |\\$\\(|`| -- |\\b(?:run:|do|until|exec|sudo|root@\\S+) )(?:bin/)?" + program.Name + " ")
	fenced := false
	for line := range strings.SplitSeq(strings.ReplaceAll(text, "\\\n", " "), "\n") {
		if strings.HasPrefix(strings.TrimSpace(line), "```") {
			fenced = !fenced
			continue
		}
		spans := []string{line}
		if !fenced {
			spans = inline.FindAllString(line, -1)
		}
		for _, code := range spans {
			for _, at := range call.FindAllStringIndex(code, -1) {
				calls++
				args := end.Split(quoted.ReplaceAllString(code[at[1]:], "X"), 2)[0]
				if err := checkWords(program, strings.Fields(args)); err != nil {
					mistakes = append(mistakes, fmt.Sprintf("%v: %s", err, code))
				}
			}
		}
	}
	return calls, mistakes
}

func checkWords(n *kong.Node, words []string) error {
	for i := 0; i < len(words); i++ {
		word := words[i]
		name, _, hasValue := strings.Cut(word, "=")
		switch {
		case n.Parent == nil && (word == "help" || word == "--version"):
		case word[0] == '-' && plain.MatchString(strings.TrimLeft(name, "-")):
			f := findFlag(n, name)
			if f == nil {
				return fmt.Errorf("%s has no flag %s", n.FullPath(), name)
			}
			if !f.IsBool() && !hasValue && i+1 < len(words) && words[i+1][0] != '-' {
				i++
			}
		case n.Leaf():
		case !plain.MatchString(word):
			return nil // the word is a placeholder, not a real subcommand
		default:
			at := slices.IndexFunc(n.Children, func(c *kong.Node) bool {
				return c.Name == word || slices.Contains(c.Aliases, word)
			})
			if at < 0 {
				return fmt.Errorf("%s has no command %s", n.FullPath(), word)
			}
			n = n.Children[at]
		}
	}
	return nil
}

func findFlag(n *kong.Node, name string) *kong.Flag {
	if n.DefaultCmd != nil {
		n = n.DefaultCmd
	}
	for _, f := range slices.Concat(n.AllFlags(false)...) {
		if name == "--"+f.Name || name == "-"+string(f.Short) || f.Tag.Negatable != "" && name == "--no-"+f.Name {
			return f
		}
	}
	return nil
}
