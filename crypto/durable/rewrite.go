//go:build unix

package durable

import (
	"errors"
	"os"
	"syscall"
)

// Rewrite is like WriteFile, for an existing file that another program reads: it preserves the
// file's owner, group and mode. It returns an error that matches fs.ErrNotExist if the file is
// missing, or fs.ErrPermission if the owner can't be preserved.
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
