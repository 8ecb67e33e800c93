// Package flood runs unauthenticated denial-of-service attacks on the nodes of a test cluster. The
// attackers connect at a fixed rate, regardless of how the nodes respond.
package flood

import (
	"context"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// Origin says which source addresses an Attacker uses.
type Origin string

// Source address ranges that an Attacker can use.
const (
	FourAddresses Origin = "4 addresses"
	OneNetwork    Origin = "one /48" // each connection comes from a different /64 subnet
)

// Attacker is a group of unauthenticated clients. Set the fields, then call Run once.
type Attacker struct {
	Origin  Origin
	Number  byte // selects the source addresses; attackers with different numbers use different addresses
	Attacks []Attack
	Nodes   []int // numbers of the target nodes; each attack is split evenly among them
	Port    int

	Connected atomic.Int64 // number of established connections
	Responded atomic.Int64 // number of connections whose handshake got a response
}

// hold is the maximum time for which the attacker keeps a connection open. It exceeds a node's
// handshake and message timeouts.
const hold = 12 * time.Second

// Run attacks until ctx is done, and returns when all connections are closed.
func (c *Attacker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	// Nodes queue the TLS handshakes of jobs separately, so half of the ClientHello messages offer
	// the job protocol in ALPN.
	hellos := [][]byte{clientHello(), clientHello(hizov1.JobProtocol)}
	for _, a := range c.Attacks {
		wg.Go(func() {
			tick := time.Tick(time.Second / batches)
			for i := 0; ctx.Err() == nil; <-tick {
				for range a.Rate / batches {
					i++
					from, to := c.endpoints(i)
					wg.Go(func() { c.connect(ctx, from, to, hellos[rand.IntN(2)], a.frames) })
				}
			}
		})
	}
	wg.Wait()
}

// batches is the number of times per second that an attack opens connections.
const batches = 20

// endpoints returns the source and destination of connection number i.
func (c *Attacker) endpoints(i int) (from netip.Addr, to netip.AddrPort) {
	node, i := c.Nodes[i%len(c.Nodes)], i/len(c.Nodes)
	from, host := testbed.ExternalAddr(c.Number, byte(1+i%4)), testbed.Addr(node)
	if c.Origin == OneNetwork {
		from, host = testbed.ExternalAddr6(c.Number, uint16(i*259)), testbed.Addr6(node)
	}
	return from, netip.AddrPortFrom(netip.MustParseAddr(host), uint16(c.Port))
}

func (c *Attacker) connect(ctx context.Context, from netip.Addr, to netip.AddrPort, hello, frames []byte) {
	ctx, cancel := context.WithTimeout(ctx, hold)
	defer cancel()
	conn, err := testbed.DialFrom(from)(ctx, to.String())
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	c.Connected.Add(1)
	if frames == nil {
		_, _ = conn.Write(hello)
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			c.Responded.Add(1)
			_, _ = io.Copy(io.Discard, conn)
		}
		return
	}
	secure := tls.Client(conn, anyServer)
	if secure.Handshake() != nil {
		return
	}
	c.Responded.Add(1)
	go func() { _, _ = secure.Write(frames) }()
	_, _ = io.Copy(io.Discard, secure)
}

// anyServer accepts any certificate, because an attacker does not have the cluster's CA.
var anyServer = &tls.Config{
	InsecureSkipVerify: true, ServerName: hizov1.ServerName, NextProtos: []string{"h2", "hizo-join/1"},
}

// clientHello returns the first message of a TLS handshake that also offers the given ALPN names.
// It is computed once, to keep the attacker's own CPU use low.
func clientHello(protocols ...string) []byte {
	config := anyServer.Clone()
	config.NextProtos = append(protocols, config.NextProtos...)
	here, there := net.Pipe()
	defer there.Close()
	go func() { _ = tls.Client(here, config).Handshake() }()
	hello := make([]byte, 4<<10)
	n, _ := there.Read(hello)
	return hello[:n]
}
