package replica

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// diskSpace returns how many bytes a process without privileges may still write below dir, and the
// size of the file system. A file system that runs out of inodes is full too, so each free inode
// counts as at most 1 MiB.
func diskSpace(dir string) (free, total uint64, err error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0, fmt.Errorf("statfs %s: %w", dir, err)
	}
	return freeBytes(&s), s.Blocks * uint64(s.Frsize), nil
}

func freeBytes(s *unix.Statfs_t) uint64 {
	const manyInodes = 4096
	free := s.Bavail * uint64(s.Frsize)
	if s.Files > 0 && s.Ffree < manyInodes { // Files is 0 if inodes are allocated on demand, as in Btrfs
		return min(free, s.Ffree<<20)
	}
	return free
}

// allocate reserves disk space for a file without writing to it. It fails if the file system is
// full or does not support preallocation.
func allocate(f *os.File, size uint64) error {
	// shrink the file first, in case it already exists with a larger size
	if err := f.Truncate(int64(size)); err != nil {
		return err
	}
	return unix.Fallocate(int(f.Fd()), 0, 0, int64(size))
}

// allocated returns how many bytes a file takes up on the disk.
func allocated(info fs.FileInfo) uint64 {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0
	}
	return uint64(s.Blocks) * 512 // Blocks counts units of 512 bytes, see stat(2)
}
