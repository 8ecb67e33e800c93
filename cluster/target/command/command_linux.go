package command

import (
	"math"

	"golang.org/x/sys/unix"
)

// closeOnExec keeps a child process from inheriting this process's open files. Go opens every file
// with close-on-exec, but a PKCS#11 library written in C might not.
func closeOnExec() error {
	err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)
	if err == unix.ENOSYS || err == unix.EINVAL { // Linux before 5.11 does not support this call
		return nil
	}
	return err
}
