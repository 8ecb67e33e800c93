// Package atomicfile replaces files atomically, and creates files that other users can never open,
// not even briefly.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
)

// Replace atomically replaces path with a new file, whose content the `fill` function writes. After
// a crash or an error, path holds either the complete old file or the complete new one. The new
// file has mode 0600 unless `fill` changes it.
func Replace(path string, fill func(*os.File) error) error {
	tmp, err := Create(filepath.Join(filepath.Dir(path), ".hizo-"+rand.Text()), 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name()) // no-op after a successful rename
	if err := errors.Join(fill(tmp), tmp.Sync(), tmp.Close()); err != nil {
		return err
	}
	return rename(tmp.Name(), path)
}

// Write atomically replaces path with data, in a file of mode 0600.
func Write(path string, data []byte) error {
	return Replace(path, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}
