// Package sockpeer asks the kernel who is at the other end of a local connection.
package sockpeer

import "net"

// KnowsLoopback reports whether [UID] works for loopback TCP connections, by trying it on a test
// connection. UID needs Linux's sock_diag(7), which some sandboxes lack. If the test is
// inconclusive, KnowsLoopback returns true, so that callers still check the peer's user ID.
func KnowsLoopback() bool {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return true
	}
	defer l.Close()
	theirs, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return true
	}
	defer theirs.Close()
	ours, err := l.Accept()
	if err != nil {
		return true
	}
	defer ours.Close()
	_, err = UID(ours)
	return err == nil || ours.RemoteAddr().String() != theirs.LocalAddr().String()
}
