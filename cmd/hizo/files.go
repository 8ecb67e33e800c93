package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// readFile reads a file of at most the given number of bytes.
func readFile(path string, most int64) ([]byte, error) {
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

// writePrivate replaces a file by one of mode 0600 in one step, and makes its directory where it is missing.
func writePrivate(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, data)
}

// writeOver replaces a file in one step. The new file keeps mode and owner of the old one; mode is for a file that
// did not exist. A symbolic link stays, and the file that it leads to is replaced.
func writeOver(path string, data []byte, mode os.FileMode) error {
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

// writeNew writes a file that must not exist yet.
func writeNew(path string, data []byte, mode os.FileMode) error {
	f, err := atomicfile.Create(path, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// checkNew returns an error if the file exists already. It is called before the cluster issues something that is
// shown only once and that writeNew then could not store. An empty path is no file.
func checkNew(path string) error {
	if path == "" {
		return nil
	}
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s exists: remove it, or name another file; nothing was issued", path)
	}
	return nil
}
