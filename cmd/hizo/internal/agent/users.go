package agent

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/user"
	"runtime"
	"slices"
	"strconv"

	"github.com/hizo/hizo/cmd/hizo/internal/sockpeer"
)

// localUsers is the set of local users who are allowed to use a listener.
type localUsers struct {
	uids      []uint32
	everybody bool
}

// lookupUsers parses user names, numeric IDs and "*". An empty list means the agent's own user. The
// tcp argument says whether the listener is a TCP port.
func lookupUsers(names []string, tcp bool) (u localUsers, err error) {
	if len(names) == 0 {
		u.uids = []uint32{uint32(os.Getuid())}
	}
	for _, user := range names {
		if user == "*" {
			u.everybody = true
			continue
		}
		uid, err := lookupUser(user)
		if err != nil {
			return u, err
		}
		if uid < 0 {
			return u, errors.New("users has an empty name")
		}
		u.uids = append(u.uids, uint32(uid))
	}
	if runtime.GOOS != "linux" && !u.everybody && (tcp || len(names) > 0) {
		return u, errors.New(`only Linux names the user of a connection: use a socket alone, or admit everybody on this machine with users: ["*"]`)
	}
	return u, nil
}

// user returns the user ID of the connection's peer, or unknownUID if that user is not allowed.
func (u localUsers) user(conn net.Conn) uint32 {
	uid, err := sockpeer.UID(conn)
	if err == nil && slices.Contains(u.uids, uid) {
		return uid
	}
	// On systems other than Linux, the peer's user ID is not checked. The socket's mode 0600 keeps
	// other users out instead (see lookupUsers).
	if u.everybody || runtime.GOOS != "linux" {
		return uint32(os.Getuid())
	}
	return unknownUID
}

func checkLoopback(listen string) error {
	if addr, err := netip.ParseAddrPort(listen); err != nil || !addr.Addr().IsLoopback() {
		return errors.New(
			"listen must be a loopback address such as 127.0.0.1:8100, because the responses are not encrypted")
	}
	return nil
}

// lookupUser returns the ID of a user given by name or number, or -1 if text is empty.
func lookupUser(text string) (int, error) {
	if text == "" {
		return -1, nil
	}
	if n, err := strconv.ParseUint(text, 10, 31); err == nil {
		return int(n), nil
	}
	u, err := user.Lookup(text)
	if err != nil {
		return -1, err
	}
	return strconv.Atoi(u.Uid)
}

// lookupGroup is lookupUser for groups.
func lookupGroup(text string) (int, error) {
	if text == "" {
		return -1, nil
	}
	if n, err := strconv.ParseUint(text, 10, 31); err == nil {
		return int(n), nil
	}
	g, err := user.LookupGroup(text)
	if err != nil {
		return -1, err
	}
	return strconv.Atoi(g.Gid)
}
