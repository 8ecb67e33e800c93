package ramdir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/windows"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// lockSuffix is the suffix of the empty lock file next to each directory. The file stays open while
// the directory is in use. Sweep removes the lock file last, so that a failed removal of the
// directory is retried.
const lockSuffix = ".lock"

// hold locks a new directory until the returned file is closed, and returns the directory's path.
func hold(path string) (string, *os.File, error) {
	f, err := atomicfile.Create(path+lockSuffix, 0o600)
	return path, f, err
}

// Sweep removes the directories left behind by this user's killed runs. It searches the default
// location and the given directories.
func Sweep(under ...string) error {
	var errs []error
	for _, dir := range append(candidates(), under...) {
		entries, _ := os.ReadDir(dir) // a missing directory has nothing to remove
		for _, e := range entries {
			if name, ok := strings.CutSuffix(e.Name(), lockSuffix); ok && strings.HasPrefix(name, prefix) {
				errs = append(errs, removeUnused(filepath.Join(dir, name)))
			}
		}
	}
	return errors.Join(errs...)
}

func removeUnused(path string) error {
	name, err := windows.UTF16PtrFromString(path + lockSuffix)
	if err != nil {
		return err
	}
	const unshared = 0
	lock, err := windows.CreateFile(name, windows.GENERIC_READ, unshared, nil, windows.OPEN_EXISTING, 0, 0)
	if err != nil {
		return nil // the directory is in use, already removed, or owned by another user
	}
	if err := errors.Join(removeAll(path), windows.CloseHandle(lock)); err != nil {
		return err
	}
	_ = os.Remove(path + lockSuffix) // ignore the error: another run may be removing the lock file too
	return nil
}

// removeAll is like os.RemoveAll. On Wine 8, which lacks a system call that os.RemoveAll needs, it
// removes the files one by one.
func removeAll(path string) error {
	if err := os.RemoveAll(path); !errors.Is(err, windows.ERROR_INVALID_FUNCTION) {
		return err
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		err = errors.Join(err, os.Remove(filepath.Join(path, e.Name())))
	}
	return errors.Join(err, os.Remove(path))
}
