//go:build unix

package durable

import (
	"errors"
	"os"
	"syscall"
)

// Rewrite is WriteFile for an existing file that another program reads. The file keeps its owner, group and mode.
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
