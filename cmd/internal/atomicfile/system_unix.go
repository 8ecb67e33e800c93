//go:build unix

package atomicfile

import (
	"os"
	"syscall"
)

// Create opens a new file for reading and writing. It fails if the path exists.
func Create(path string, mode os.FileMode) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, mode)
}

// Mkdir creates a directory that no other user can enter. It fails if the path exists.
func Mkdir(path string) error { return os.Mkdir(path, 0o700) }

// CopyAccess gives f the owner and group of the file at the path `from`. Errors are ignored,
// because only root can change a file's owner.
func CopyAccess(f *os.File, from string) {
	var st syscall.Stat_t
	if syscall.Stat(from, &st) == nil {
		_ = f.Chown(int(st.Uid), int(st.Gid))
	}
}

func rename(from, to string) error { return os.Rename(from, to) }
