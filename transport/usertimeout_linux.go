package transport

import (
	"time"

	"golang.org/x/sys/unix"
)

// setUserTimeout makes the kernel close a TCP socket when sent data stays unacknowledged for the
// given time (RFC 5482; TCP_USER_TIMEOUT in tcp(7)).
func setUserTimeout(fd uintptr, d time.Duration) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
}
