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

// WritePrivate replaces a file by one of mode 0600 in one step, and makes its directory where it is missing.
func WritePrivate(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, data)
}

// WriteOver replaces a file in one step. The new file keeps mode and owner of the old one; mode is for a file that
// did not exist. A symbolic link stays, and the file that it leads to is replaced.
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

// CheckNew returns an error if the file exists already. It is called before the cluster issues something that is
// shown only once and that WriteNew then could not store. An empty path is no file.
func CheckNew(path string) error {
	if path == "" {
		return nil
	}
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s exists: remove it, or name another file; nothing was issued", path)
	}
	return nil
}
