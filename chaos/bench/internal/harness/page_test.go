package harness

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWriteReportCreatesTheDirectoryAndReplacesTheReport(t *testing.T) {
	path := filepath.Join(t.TempDir(), "build", "bench", "report.md")
	for _, report := range []string{"the first, longer report\n", "the second\n"} {
		if err := WriteReport(path, report); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != report {
			t.Errorf("got %q, %v; want %q", got, err, report)
		}
	}
}
