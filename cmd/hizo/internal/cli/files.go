package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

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

// WriteOver atomically replaces a file, preserving its mode and owner. The `mode` argument is used
// only if the file does not exist yet. If path is a symbolic link, its target is replaced.
func WriteOver(path string, data []byte, mode os.FileMode) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	old, err := os.Stat(path)
	switch {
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
