package sockpeer

import (
	"encoding/binary"
	"errors"
	"math"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// UID returns the user ID of the process that connected (SO_PEERCRED, unix(7)).
func UID(conn net.Conn) (uint32, error) {
	if c, ok := conn.(*net.TCPConn); ok {
		return loopbackUID(c)
	}
	cred, err := peerCredentials(conn)
	if err != nil {
		return 0, err
	}
	return cred.Uid, nil
}

// PID returns the ID of the process that connected to a Unix socket, or 0 if that process is not
// visible to this process.
func PID(conn net.Conn) int {
	cred, err := peerCredentials(conn)
	if err != nil {
		return 0
	}
	return int(cred.Pid)
}

func peerCredentials(conn net.Conn) (*unix.Ucred, error) {
	c, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, errors.New("the connection is not a Unix socket, so the kernel does not name its process")
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	var cred *unix.Ucred
	var failed error
	if err := raw.Control(func(fd uintptr) {
		cred, failed = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	}); err != nil {
		return nil, err
	}
	return cred, failed
}

// socketID, diagRequest and diagResponse mirror the C structs inet_diag_sockid, inet_diag_req_v2
// and inet_diag_msg of sock_diag(7).
type socketID struct {
	Ports     [2][2]byte // source and destination port, big-endian
	Addresses [2][16]byte
	Interface uint32
	Cookie    uint64
}

type diagRequest struct {
	unix.NlMsghdr
	Family, Protocol, _, _ uint8
	States                 uint32
	ID                     socketID
}

type diagResponse struct {
	unix.NlMsghdr
	_, State, _, _      uint8
	ID                  socketID
	_, _, _, UID, Inode uint32
}

// loopbackUID asks the kernel who owns the other end of a TCP connection within this machine.
func loopbackUID(conn *net.TCPConn) (uint32, error) {
	// The cookie value is INET_DIAG_NOCOOKIE, which makes the kernel look up the socket by address
	// only.
	req := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, ID: socketID{Cookie: math.MaxUint64}}
	req.NlMsghdr = unix.NlMsghdr{
		Len: uint32(binary.Size(req)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST,
	}
	for i, addr := range []net.Addr{conn.RemoteAddr(), conn.LocalAddr()} {
		end, err := netip.ParseAddrPort(addr.String())
		if err != nil {
			return 0, err
		}
		if end.Addr().Is4() {
			req.Family = unix.AF_INET
		}
		binary.BigEndian.PutUint16(req.ID.Ports[i][:], end.Port())
		copy(req.ID.Addresses[i][:], end.Addr().AsSlice())
	}
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	kernel := os.NewFile(uintptr(fd), "sock_diag")
	defer kernel.Close()
	if err := binary.Write(kernel, binary.NativeEndian, req); err != nil {
		return 0, err
	}
	var got diagResponse
	buffer := make([]byte, 1024)
	n, err := kernel.Read(buffer)
	if err == nil {
		_, err = binary.Decode(buffer[:n], binary.NativeEndian, &got)
	}
	// Reject two misleading responses. For a closed socket, the kernel reports UID 0 (and inode 0).
	// For a socket that no longer exists, it reports a listener on the same port instead.
	if err == nil && (got.Type != unix.SOCK_DIAG_BY_FAMILY || got.Inode == 0 || got.ID.Ports != req.ID.Ports) {
		err = errors.New("no process of this machine has the other end of the connection")
	}
	return got.UID, err
}
