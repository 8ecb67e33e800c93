//go:build unix

package ramdir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// lockedSuffix is appended to a directory's name once its creator has locked it. Sweep ignores
// directories without the suffix, so it cannot remove a new directory that is not locked yet.
const lockedSuffix = ".locked"

// hold locks a new directory until the returned file is closed, and returns the directory's new
// path.
func hold(path string) (string, *os.File, error) {
	f, err := lock(path)
	if err != nil {
		return "", nil, err
	}
	if err := os.Rename(path, path+lockedSuffix); err != nil {
		f.Close()
		return "", nil, err
	}
	return path + lockedSuffix, f, nil
}

func lock(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Sweep removes the directories left behind by killed runs. It searches the default locations and
// the given directories. It removes only this user's directories, or those of all users if run as
// root.
func Sweep(under ...string) error {
	var errs []error
	for _, dir := range append(candidates(), under...) {
		entries, _ := os.ReadDir(dir) // ignore the error: most candidate directories do not exist
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), prefix) && strings.HasSuffix(e.Name(), lockedSuffix) {
				errs = append(errs, removeUnused(filepath.Join(dir, e.Name())))
			}
		}
	}
	return errors.Join(errs...)
}

func removeUnused(path string) error {
	f, err := lock(path)
	if err != nil {
		return nil // the directory is in use, already removed, or owned by another user
	}
	defer f.Close()
	var st unix.Stat_t
	if me := os.Geteuid(); unix.Fstat(int(f.Fd()), &st) != nil || me != 0 && int(st.Uid) != me {
		return nil
	}
	if err := os.RemoveAll(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func removeAll(path string) error { return os.RemoveAll(path) }
