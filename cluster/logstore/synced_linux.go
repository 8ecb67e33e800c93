package logstore

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// directFile writes past the page cache, and syncs in the same system call. That takes a little less processor time than a write and an
// fdatasync (BenchmarkSyncedWrite).
type directFile struct{ *os.File }

func openSynced(path string) (syncedFile, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_DSYNC, 0)
	if err != nil {
		return nil, err
	}
	_, _ = unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT) // not every file system has it, and O_DSYNC alone is as safe
	return directFile{f}, nil
}

// WriteAt goes over to the page cache if the file system wants another alignment (open(2), O_DIRECT). F_SETFL leaves O_DSYNC on.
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

// allocate gives a file its size, and reserves the disk space if the file system can do that.
func allocate(f *os.File, size int64) error {
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return f.Truncate(size)
}
