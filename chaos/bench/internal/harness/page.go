package harness

import (
	"debug/buildinfo"
	"os"
	"path/filepath"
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

// WriteReport writes a report to a file, replacing an earlier one. It creates missing directories.
func WriteReport(path, report string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(report), 0o644)
}
