//go:build !linux

package agent

import (
	"errors"
	"net"
)

// peerUID works on Linux only. On other systems the socket gives out no values.
func peerUID(net.Conn) (uint32, error) {
	return 0, errors.New("only Linux names the user of a socket's client")
}

func peerPID(net.Conn) int { return 0 }
