package agent

import (
	"net"

	"golang.org/x/sys/unix"
)

// listenUnix creates a Unix socket with mode 0600, so that other users cannot connect until the
// caller changes the mode.
func listenUnix(path string) (net.Listener, error) {
	before := unix.Umask(0o177)
	defer unix.Umask(before)
	return net.Listen("unix", path)
}
