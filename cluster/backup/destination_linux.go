package backup

import (
	"os"

	"golang.org/x/sys/unix"
)

// uncache advises the kernel to drop the first n bytes of a file from the page cache, or the whole
// file if n is 0.
func uncache(f *os.File, n int64) { _ = unix.Fadvise(int(f.Fd()), 0, n, unix.FADV_DONTNEED) }

// isOrphan reports whether a file has no links left and no other open descriptor. It tests for
// other descriptors by requesting a write lease, which the kernel grants only if there are none
// (fcntl(2)).
func isOrphan(f *os.File) bool {
	var stat unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &stat); err != nil || stat.Nlink > 0 {
		return false
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}
