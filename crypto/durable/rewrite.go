//go:build unix

package durable

import (
	"errors"
	"os"
	"syscall"
)

// Rewrite is like WriteFile, but preserves the owner, group and mode of an existing file. The error
// matches fs.ErrNotExist if the file is missing, or fs.ErrPermission if the owner can't be
// preserved.
func Rewrite(path string, content []byte) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return write(path, content, func(f *os.File) error {
		owner := info.Sys().(*syscall.Stat_t)
		return errors.Join(f.Chown(int(owner.Uid), int(owner.Gid)), f.Chmod(info.Mode().Perm()))
	})
}
