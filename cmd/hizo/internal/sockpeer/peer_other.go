//go:build !linux

package sockpeer

import (
	"errors"
	"net"
)

// UID works on Linux only.
func UID(net.Conn) (uint32, error) {
	return 0, errors.New("only Linux names the user of a socket's client")
}

// PID always returns 0 on systems other than Linux.
func PID(net.Conn) int { return 0 }
