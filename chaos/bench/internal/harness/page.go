package harness

import (
	"debug/buildinfo"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// CommitOf returns the commit that a program was built from, or the program's file name if it does
// not report a commit.
func CommitOf(program string) string {
	if info, err := buildinfo.ReadFile(program); err == nil {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value[:7]
			}
		}
	}
	return filepath.Base(program)
}

// WriteSection writes a section into a Markdown file. The section must start with a second-level
// heading. An existing section with that heading is replaced. Otherwise the section is appended.
func WriteSection(path, section string) error {
	page, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	heading, _, _ := strings.Cut(section, "\n")
	before, rest, _ := strings.Cut("\n"+string(page), "\n"+heading+"\n")
	text := before + "\n" + section
	if _, after, found := strings.Cut(rest, "\n## "); found {
		text += "\n## " + after
	}
	return os.WriteFile(path, []byte(strings.TrimLeft(text, "\n")), 0o644)
}
