package runsocket

import "golang.org/x/sys/unix"

// awaitExit waits until a process has exited. It returns false if the kernel cannot tell.
func awaitExit(pid int) bool {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	for {
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1); err != unix.EINTR {
			return err == nil
		}
	}
}
