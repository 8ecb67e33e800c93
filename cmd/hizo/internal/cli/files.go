package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// ReadFile reads a file of at most the given number of bytes.
func ReadFile(path string, most int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, most+1))
	if err != nil {
		return nil, err
	}
	if int64(len(b)) > most {
		clear(b)
		return nil, fmt.Errorf("%s is larger than %d bytes", path, most)
	}
	return b, nil
}

// WritePrivate atomically writes a file with mode 0600, and creates the parent directory if
// necessary.
func WritePrivate(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, data)
}

// errLink is wrapped in an *fs.PathError.
var errLink = errors.New("a symbolic link leads out of its directory or into .git: name its target instead")

// ResolveLinks returns the absolute path of the file that path leads to, which need not exist. It is
// for files in a checkout, whose author can commit links to any file of the user. So the file can be a
// link only to a file below its own directory, and a directory below the working directory can be a
// link only to another such directory. No link can lead into .git.
func ResolveLinks(path string) (string, error) {
	wd, err := os.Getwd()
	if err != nil {
		return "", err
	}
	namedDir, base := filepath.Split(path)
	if OnWindows {
		namedDir, err = filepath.Abs(cmp.Or(namedDir, "."))
	} else if !filepath.IsAbs(path) {
		namedDir = wd + "/" + namedDir // Abs would remove ".." before links are resolved
	}
	if err != nil {
		return "", err
	}
	dir, err := filepath.EvalSymlinks(namedDir)
	if err != nil {
		return "", err
	}
	target := filepath.Join(dir, base)
	if linked, err := filepath.EvalSymlinks(target); err == nil && linked != target {
		if target = linked; !isBelow(dir, target) {
			return "", &fs.PathError{Op: "open", Path: path, Err: errLink}
		}
	}
	if realWD, err := filepath.EvalSymlinks(wd); err != nil || isBelow(wd, namedDir) && !isBelow(realWD, dir) {
		return "", &fs.PathError{Op: "open", Path: path, Err: cmp.Or(err, errLink)}
	}
	return target, nil
}

// isBelow reports whether path is dir or below it, and not in a .git directory there.
func isBelow(dir, path string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel) &&
		!slices.Contains(strings.Split(strings.ToLower(rel), string(filepath.Separator)), ".git")
}

// WriteOver atomically replaces a regular file, preserving its mode and owner. The `mode` argument is
// used only if the file does not exist yet. It follows the links that ResolveLinks accepts.
func WriteOver(path string, data []byte, mode os.FileMode) error {
	path, err := ResolveLinks(path)
	if err != nil {
		return err
	}
	old, err := os.Stat(path)
	switch {
	case err == nil && !old.Mode().IsRegular():
		return &fs.PathError{Op: "write", Path: path, Err: errors.New("not a regular file")}
	case err == nil:
		mode = old.Mode().Perm()
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return atomicfile.Replace(path, func(f *os.File) error {
		if old != nil {
			atomicfile.CopyAccess(f, path)
		}
		_, err := f.Write(data)
		return errors.Join(err, f.Chmod(mode))
	})
}

// WriteNew writes a file that must not exist yet.
func WriteNew(path string, data []byte, mode os.FileMode) error {
	f, err := atomicfile.Create(path, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// CheckNew returns an error if a file exists at `path`. It returns nil for an empty path. Call
// CheckNew before requesting a secret that is issued only once. Otherwise WriteNew could fail on
// the existing file, and the secret would be lost.
func CheckNew(path string) error {
	if path == "" {
		return nil
	}
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s exists: remove it, or name another file; nothing was issued", path)
	}
	return nil
}
