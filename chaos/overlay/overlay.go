// Package overlay builds Hizo's programs with small source edits, such as failpoints or deliberate
// bugs. It uses `go build -overlay`, so the source tree is not modified.
package overlay

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// Edit replaces the text Old with New in a source file. File is relative to the root of the source
// tree. Old must occur exactly once, so that a stale edit fails instead of doing nothing. If there
// is no exact match, line breaks are ignored.
type Edit struct{ File, Old, New string }

// Write writes the edited source files to dir, along with the JSON file for `go build -overlay`. It
// returns the path of the JSON file.
func Write(root, dir string, edits []Edit) (string, error) {
	texts := map[string]string{}
	for _, e := range edits {
		path, err := filepath.Abs(filepath.Join(root, e.File))
		if err != nil {
			return "", err
		}
		text, edited := texts[path]
		if !edited {
			data, err := os.ReadFile(path)
			if err != nil {
				return "", err
			}
			text = string(data)
		}
		matches := findAll(text, e.Old)
		if n := len(matches); n != 1 {
			return "", fmt.Errorf("%s: the text of an edit occurs %d times instead of once; adapt the edit to the source. The text begins with %q", e.File, n, first(e.Old))
		}
		texts[path] = text[:matches[0][0]] + e.New + text[matches[0][1]:]
	}
	replace := map[string]string{}
	for path, text := range texts {
		// The file name must not end in .go. If dir is inside the source tree, `go build ./...`
		// would otherwise treat dir as a package.
		edited := filepath.Join(dir, strings.ReplaceAll(strings.TrimPrefix(path, "/"), "/", "_")+".edited")
		if err := os.WriteFile(edited, []byte(text), 0o600); err != nil {
			return "", err
		}
		replace[path] = edited
	}
	data, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, "overlay.json")
	return file, os.WriteFile(file, data, 0o600)
}

func first(text string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line
}

// Build builds a program with an overlay from Write.
func Build(ctx context.Context, root, overlay, pkg, out string) error {
	out, err := filepath.Abs(out)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-ldflags", "-s -w", "-overlay", overlay, "-o", out, pkg)
	cmd.Dir = root
	if said, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", pkg, err, said)
	}
	return nil
}

var token = regexp.MustCompile(`\w+|\S`)

// findAll returns the start and end offsets of each occurrence of the `code` argument in text. If
// there is no exact match, it searches again, ignoring white space and trailing commas between
// tokens.
func findAll(text, code string) [][]int {
	if literal := regexp.MustCompile(regexp.QuoteMeta(code)).FindAllStringIndex(text, -1); literal != nil {
		return literal
	}
	pattern := ""
	for i, t := range token.FindAllString(code, -1) {
		if i > 0 {
			pattern += `(?:,\n)?\s*`
		}
		pattern += regexp.QuoteMeta(t)
	}
	if strings.HasSuffix(code, "\n") {
		pattern += `\n`
	}
	return regexp.MustCompile(pattern).FindAllStringIndex(text, -1)
}
