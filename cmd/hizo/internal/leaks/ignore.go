package leaks

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

const ignoreFile = ".hizoignore"

// Ignore holds the lines of .hizoignore: references to fields, and patterns of paths.
type Ignore []string

// ReadIgnore reads .hizoignore in the working directory, if there is one.
func ReadIgnore() (ignore Ignore, _ error) {
	if info, err := os.Lstat(ignoreFile); err == nil && !info.Mode().IsRegular() {
		return nil, errors.New(ignoreFile + " must be a regular file") // a link could consume the input of the scan
	}
	text, err := cli.ReadFile(ignoreFile, 1<<20)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for i, line := range strings.Split(string(text), "\n") {
		if line = strings.TrimRight(strings.TrimSpace(line), "/"); line == "" || line[0] == '#' {
			continue
		}
		if _, err := path.Match(line, ""); err != nil || line[0] == '!' || strings.Contains(line, "**") {
			return nil, fmt.Errorf("%s:%d: write a reference, or a pattern such as data/*.db; ** and ! are not supported", ignoreFile, i+1)
		}
		ignore = append(ignore, line)
	}
	return ignore, err
}

func (ig Ignore) hasField(s Source) bool {
	return slices.Contains(ig, name.Scheme+s.Secret+"#"+s.Field)
}

// hasPath reports whether a pattern matches the file or one of its directories. As in .gitignore, a
// pattern without a slash matches a name at any depth, and nothing outside the working directory matches.
func (ig Ignore) hasPath(file string) bool {
	if len(ig) == 0 {
		return false
	}
	file, ok := belowWorkingDir(file)
	if !ok {
		return false
	}
	for p := path.Clean(filepath.ToSlash(file)); p != path.Dir(p); p = path.Dir(p) {
		for _, pattern := range ig {
			subject := p
			if !strings.Contains(pattern, "/") {
				subject = path.Base(p)
			}
			if ok, _ := path.Match(strings.TrimPrefix(pattern, "/"), subject); ok {
				return true
			}
		}
	}
	return false
}

// belowWorkingDir returns the path relative to the working directory, and whether it is inside of it.
func belowWorkingDir(file string) (string, bool) {
	if filepath.IsLocal(file) {
		return file, true
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", false
	}
	if rel, err := filepath.Rel(dir, file); err == nil && filepath.IsLocal(rel) {
		return rel, true
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil { // ".." is the parent of the real directory
		return "", false
	}
	if !filepath.IsAbs(file) {
		file = filepath.Join(dir, file)
	}
	rel, err := filepath.Rel(dir, file)
	return rel, err == nil && filepath.IsLocal(rel)
}
