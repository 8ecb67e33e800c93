package backup_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cluster/backup"
)

// Writing a backup must leave few dirty pages in the page cache. The backup's final fsync has to
// write all dirty pages, and the Raft log's syncs are blocked until it finishes.
func TestLittleOfABackupWaitsForTheDisk(t *testing.T) {
	path := t.TempDir()
	dir, err := backup.OpenDir(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := dir.Create(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Abort()
	if _, err := f.Write(make([]byte, 4<<20)); err != nil {
		t.Fatal(err)
	}
	same, err := os.Open(filepath.Join(path, "a.tmp"))
	if err != nil {
		t.Fatal(err)
	}
	defer same.Close()
	var pages unix.Cachestat_t
	if err := unix.Cachestat(uint(same.Fd()), &unix.CachestatRange{}, &pages, 0); err != nil {
		t.Skipf("cachestat(2) needs Linux 6.5: %v", err)
	}
	if waiting := int(pages.Dirty+pages.Writeback) * os.Getpagesize(); waiting > 1<<20 {
		t.Errorf("%d bytes are not on the disk yet", waiting)
	}
}

// Remove frees an old backup by truncating it in steps. It must not truncate a file that still has
// another hard link or an open reader.
func TestRemoveLeavesOthersTheirCopy(t *testing.T) {
	path, content := t.TempDir(), bytes.Repeat([]byte{7}, 9<<20)
	dir, err := backup.OpenDir(path)
	if err != nil {
		t.Fatal(err)
	}
	names := []string{"alone", "linked", "open"}
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(path, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	reader, err := dir.Open(t.Context(), "open")
	if err := errors.Join(err, os.Link(filepath.Join(path, "linked"), filepath.Join(path, "archive"))); err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for _, name := range names {
		if err := dir.Remove(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := io.ReadAll(reader); !bytes.Equal(got, content) {
		t.Errorf("a reader got %d bytes: %v", len(got), err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "archive")); !bytes.Equal(got, content) {
		t.Errorf("a hard link has %d bytes: %v", len(got), err)
	}
	if left, err := os.ReadDir(path); len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}
