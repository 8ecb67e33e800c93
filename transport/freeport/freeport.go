//go:build unix

// Package freeport chooses loopback ports for servers that bind them later, or that restart: the
// nodes of a development cluster, and the servers of tests.
//
// A port that is free now may already have been chosen by another process. So all processes of a
// user take ports in sequence from one counter, and a port is chosen again only after the whole
// range has been used. The range is below Linux's ephemeral ports (32768 and up), so outgoing
// connections cannot take a port while its server is stopped.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"syscall"
)

const first, end = 10_000, 32_000

// Range returns n consecutive ports that are free for TCP and UDP.
func Range(n int) ([]int, error) {
	// The path ignores TMPDIR, because processes that share ports can have different values.
	return rangeFrom("/tmp/hizo-next-port-"+strconv.Itoa(os.Geteuid()), n, IsFree)
}

// Addr returns a free address on 127.0.0.1, for a test or a benchmark. It panics if there is none.
func Addr() string {
	ports, err := Range(1)
	if err != nil {
		panic(err)
	}
	return loopback(ports[0])
}

// rangeFrom keeps the next port in the file `counter`. If it cannot use that file, it starts at a
// random port.
func rangeFrom(counter string, n int, isFree func(int) bool) ([]int, error) {
	next := first + rand.IntN(end-first)
	if f, err := lock(counter); err == nil {
		defer f.Close()
		var stored int
		if _, err := fmt.Fscan(f, &stored); err == nil && first <= stored && stored <= end {
			next = stored
		}
		defer func() { _, _ = f.WriteAt(fmt.Appendln(nil, next), 0) }()
	}
	var ports []int
	for range end - first + n {
		if next == end {
			next, ports = first, nil
		}
		if ports = append(ports, next); !isFree(next) {
			ports = nil
		}
		if next++; len(ports) == n {
			return ports, nil
		}
	}
	return nil, fmt.Errorf("cannot find %d consecutive free ports on 127.0.0.1: stop other programs that listen there",
		n)
}

// lock opens the file and locks it until it is closed. The directory is shared with other users, so
// lock accepts only a regular file that belongs to this user and has no other name.
func lock(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	var st syscall.Stat_t
	fd := int(f.Fd())
	if syscall.Fstat(fd, &st) != nil || st.Mode&syscall.S_IFMT != syscall.S_IFREG || int(st.Uid) != os.Geteuid() ||
		st.Nlink != 1 {
		return nil, errors.Join(os.ErrPermission, f.Close())
	}
	if err := syscall.Flock(fd, syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// IsFree reports whether a port of 127.0.0.1 is free for both TCP and UDP. Gossip uses both.
func IsFree(port int) bool {
	tcp, err := net.Listen("tcp", loopback(port))
	if err != nil {
		return false
	}
	tcp.Close()
	udp, err := net.ListenPacket("udp", loopback(port))
	if err != nil {
		return false
	}
	udp.Close()
	return true
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
