package logstore

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// directFile bypasses the page cache, and syncs in the same system call as the write. That takes
// slightly less CPU time than a write and an fdatasync (BenchmarkSyncedWrite).
type directFile struct{ *os.File }

func openSynced(path string) (syncedFile, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_DSYNC, 0)
	if err != nil {
		return nil, err
	}
	// Ignore an error, because not every file system supports O_DIRECT. Writes are still durable
	// with O_DSYNC alone.
	_, _ = unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT)
	return directFile{f}, nil
}

// WriteAt writes with direct I/O. If the file system rejects the alignment of the write (see
// O_DIRECT in open(2)), WriteAt turns direct I/O off and tries again. O_DSYNC stays on, because
// F_SETFL does not change it.
func (f directFile) WriteAt(b []byte, at int64) (int, error) {
	n, err := f.File.WriteAt(b, at)
	if !errors.Is(err, unix.EINVAL) {
		return n, err
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, 0); err != nil {
		return n, err
	}
	return f.File.WriteAt(b, at)
}

// allocate sets a file's size, and preallocates the space if the file system supports that.
func allocate(f *os.File, size int64) error {
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return f.Truncate(size)
}
