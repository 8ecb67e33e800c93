package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/api/client"
)

// These networks simulate external clients. All their addresses are local to the testbed's network
// namespace, so a client can use any of them as its source address.
const (
	externalNet  = "10.78.0.0/16"
	externalNet6 = "fd78::/32"
)

// ExternalAddr returns the IPv4 address of a simulated external client, for use with DialFrom.
func ExternalAddr(group, host byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 78, group, host}) }

// ExternalAddr6 returns the IPv6 address of a simulated external client, for use with DialFrom. The
// `group` argument selects a /48, and the `subnet` argument selects a /64 within it.
func ExternalAddr6(group byte, subnet uint16) netip.Addr {
	return netip.AddrFrom16([16]byte{0xfd, 0x78, 5: group, 6: byte(subnet >> 8), 7: byte(subnet), 15: 1})
}

// Addr6 returns the IPv6 address of node i.
func Addr6(i int) string { return fmt.Sprintf("fd77::%d", i) }

// DialFrom returns a dialer whose connections come from an external address.
func DialFrom(from netip.Addr) func(ctx context.Context, to string) (net.Conn, error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: from.AsSlice()}, Control: func(_, _ string, raw syscall.RawConn) error {
		var set error
		err := raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(err, set)
	}}
	return func(ctx context.Context, to string) (net.Conn, error) { return d.DialContext(ctx, "tcp", to) }
}

// NewExternalClient returns an unauthenticated client with a source address that no node has seen
// yet.
func (c *Cluster) NewExternalClient() (*client.Client, error) {
	n := c.externalClients.Add(1)
	return client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, Dial: DialFrom(ExternalAddr(byte(200+n/250), byte(1+n%250))),
	})
}

// JobClient returns an unauthenticated client that is configured like a job: if a node is busy, the
// client waits in the node's queue. The `host` argument selects the source IP address.
func (c *Cluster) JobClient(host byte) (*client.Client, error) {
	return client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, ConnectTimeout: 2 * time.Second, QueueTimeout: time.Minute,
		Dial: DialFrom(ExternalAddr(255, host)), Sending: c.awaitResume,
	})
}
