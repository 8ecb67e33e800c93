// Package atomicfile replaces files in one step, and creates files that are private from their first byte.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
)

// Replace puts a new file, which fill writes, in the place of path. After a crash, or when fill fails, path holds the
// whole old file or the whole new one. The new file has mode 0600 unless fill changes it.
func Replace(path string, fill func(*os.File) error) error {
	tmp, err := Create(filepath.Join(filepath.Dir(path), ".hizo-"+rand.Text()), 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name()) // after the rename there is nothing left to remove
	if err := errors.Join(fill(tmp), tmp.Sync(), tmp.Close()); err != nil {
		return err
	}
	return rename(tmp.Name(), path)
}

// Write is Replace by data, in a file of mode 0600.
func Write(path string, data []byte) error {
	return Replace(path, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}
