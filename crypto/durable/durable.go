// Package durable replaces small files atomically. After a crash, a file has either its old or its
// new content:
//
//	crash before the rename   the old content; a temporary file remains until the next write
//	crash after the rename    the new content, or the old one if the directory was not synced yet
//
// When WriteFile has returned without an error, the new content survives a crash. For large files,
// use Writer.
package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// WriteFile atomically creates or replaces a file with mode 0600, through the temporary file
// path+".tmp". The caller must serialize writes to one path.
//
// Errors wrap those of package os. After an error, the file has either its old or its new content.
func WriteFile(path string, content []byte) error {
	return write(path, content, func(*os.File) error { return nil })
}

func write(path string, content []byte, prepare func(*os.File) error) (err error) {
	temp := path + ".tmp"
	// A crash may have left a temporary file behind. Remove that file instead of reusing it,
	// because it may have the wrong mode or owner.
	if err := os.Remove(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("write %s: %w", path, err)
	}
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("write %s: %w", path, err), f.Close(), os.Remove(temp))
		}
	}()
	if err := prepare(f); err != nil {
		return err
	}
	if _, err := f.Write(content); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir makes the creation, renaming and deletion of files in dir survive a crash. Errors wrap
// those of package os.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	return errors.Join(d.Sync(), d.Close())
}
