//go:build unix && !linux

package agent

import (
	"os"

	"golang.org/x/sys/unix"
)

func chmodNoFollow(path string, mode os.FileMode) error {
	return unix.Fchmodat(unix.AT_FDCWD, path, uint32(mode), unix.AT_SYMLINK_NOFOLLOW)
}
