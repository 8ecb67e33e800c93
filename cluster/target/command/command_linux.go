package command

import (
	"math"

	"golang.org/x/sys/unix"
)

// closeOnExec makes sure that a program inherits no file that is open in this process. Go opens every file that way, but a
// PKCS#11 library, which is written in C, may not.
func closeOnExec() error {
	err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)
	if err == unix.ENOSYS || err == unix.EINVAL { // before Linux 5.11
		return nil
	}
	return err
}
