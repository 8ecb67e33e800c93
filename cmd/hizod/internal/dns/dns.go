// Package dns keeps a name server that is down from failing the lookups that another one can serve.
//
// Go's resolver asks the servers in /etc/resolv.conf in order, and waits 5 s for each. That exceeds
// the time limits for connecting to a member or to a rotation target, so with the first server
// down, every attempt would fail. This package skips a server from its first failure until it
// responds.
package dns

import (
	"bytes"
	"context"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

// probeTimeout is how long a probe waits for a skipped server.
const probeTimeout = 5 * time.Second

// SkipFailedServers changes net.DefaultResolver. Call it before the first lookup.
func SkipFailedServers() {
	s := &servers{list: func() []string { return readServers("/etc/resolv.conf") }}
	net.DefaultResolver.Dial = s.dial
}

// readServers returns the name servers in a resolv.conf(5) file as HOST:PORT, or none on error.
func readServers(path string) (list []string) {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
			list = append(list, net.JoinHostPort(f[1], "53"))
		}
	}
	return list
}

// servers tracks the state of the name servers. The keys of its maps are their addresses.
type servers struct {
	list    func() []string
	failed  sync.Map // servers whose last query got no response
	probing sync.Map // servers with a probe in progress
}

// choose returns `wanted`, unless that server has failed and another one has not.
func (s *servers) choose(wanted string) string {
	if _, failed := s.failed.Load(wanted); failed {
		for _, other := range s.list() {
			if _, failed := s.failed.Load(other); !failed {
				return other
			}
		}
	}
	return wanted
}

// dial implements net.Resolver.Dial.
func (s *servers) dial(ctx context.Context, network, wanted string) (net.Conn, error) {
	server := s.choose(wanted)
	conn, err := new(net.Dialer).DialContext(ctx, network, server)
	if udp, ok := conn.(*net.UDPConn); ok {
		return &exchange{UDPConn: udp, servers: s, server: server, wanted: wanted}, nil
	}
	return conn, err
}

// probe sends a query to a skipped server, which is used again if it responds.
func (s *servers) probe(server string, query []byte) {
	defer s.probing.Delete(server)
	conn, err := net.Dial("udp", server)
	if err != nil {
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(probeTimeout))
	_, _ = conn.Write(query) // after an error, the read fails too
	if _, err := conn.Read(query); err == nil {
		s.failed.Delete(server)
	}
}

// exchange is the connection for one query. The resolver needs it to be a net.PacketConn.
type exchange struct {
	*net.UDPConn
	servers        *servers
	server, wanted string // the connected server, and the one that the resolver asked for
}

func (e *exchange) Write(query []byte) (int, error) {
	if e.server != e.wanted {
		if _, running := e.servers.probing.LoadOrStore(e.wanted, nil); !running {
			go e.servers.probe(e.wanted, bytes.Clone(query))
		}
	}
	return e.UDPConn.Write(query)
}

func (e *exchange) Read(b []byte) (int, error) {
	n, err := e.UDPConn.Read(b)
	if err != nil {
		e.servers.failed.Store(e.server, nil)
	} else {
		e.servers.failed.Delete(e.server)
	}
	return n, err
}
