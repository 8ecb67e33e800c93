// Package crowd plays strangers who try to use up the nodes of a lab. They connect at a fixed rate, however the nodes answer.
package crowd

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/lab"
)

// Origin says which addresses a crowd has.
type Origin string

// The origins.
const (
	FourAddresses Origin = "4 addresses"
	OneNetwork    Origin = "one /48" // each connection comes from another /64
)

// Crowd is a group of strangers. Set the fields, then call Run once.
type Crowd struct {
	Origin  Origin
	Number  byte // crowds with different numbers have different addresses
	Attacks []Attack
	Nodes   []int // numbers of the nodes, which get equal parts of each attack
	Port    int

	Connected atomic.Int64 // connections that were made
	Answered  atomic.Int64 // of these, the ones whose handshake the server has answered
}

// hold is the longest life of a connection. It is longer than a node waits for a handshake or a message.
const hold = 12 * time.Second

// Run attacks until ctx ends, and returns when all connections are closed.
func (c *Crowd) Run(ctx context.Context) {
	var wg sync.WaitGroup
	hello := clientHello()
	for _, a := range c.Attacks {
		wg.Go(func() {
			tick := time.Tick(time.Second / batches)
			for i := 0; ctx.Err() == nil; <-tick {
				for range a.Rate / batches {
					i++
					from, to := c.ends(i)
					wg.Go(func() { c.connect(ctx, from, to, hello, a.frames) })
				}
			}
		})
	}
	wg.Wait()
}

// batches is how many times a second an attack makes connections.
const batches = 20

// ends returns the two ends of the connection with a number.
func (c *Crowd) ends(i int) (from netip.Addr, to netip.AddrPort) {
	node, i := c.Nodes[i%len(c.Nodes)], i/len(c.Nodes)
	from, host := lab.Stranger(c.Number, byte(1+i%4)), lab.Addr(node)
	if c.Origin == OneNetwork {
		from, host = lab.Stranger6(c.Number, uint16(i*259)), lab.Addr6(node)
	}
	return from, netip.AddrPortFrom(netip.MustParseAddr(host), uint16(c.Port))
}

func (c *Crowd) connect(ctx context.Context, from netip.Addr, to netip.AddrPort, hello, frames []byte) {
	ctx, cancel := context.WithTimeout(ctx, hold)
	defer cancel()
	conn, err := lab.DialFrom(from)(ctx, to.String())
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	c.Connected.Add(1)
	if frames == nil {
		_, _ = conn.Write(hello)
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			c.Answered.Add(1)
			_, _ = io.Copy(io.Discard, conn)
		}
		return
	}
	secure := tls.Client(conn, anyServer)
	if secure.Handshake() != nil {
		return
	}
	c.Answered.Add(1)
	go func() { _, _ = secure.Write(frames) }()
	_, _ = io.Copy(io.Discard, secure)
}

// anyServer is the configuration of a stranger, who does not have the cluster's CA.
var anyServer = &tls.Config{InsecureSkipVerify: true, ServerName: hizov1.ServerName, NextProtos: []string{"h2", "hizo-join/1"}}

// clientHello returns the first message of a TLS handshake. It is computed once, so that the crowd's own work stays small.
func clientHello() []byte {
	here, there := net.Pipe()
	defer there.Close()
	go func() { _ = tls.Client(here, anyServer).Handshake() }()
	hello := make([]byte, 4<<10)
	n, _ := there.Read(hello)
	return hello[:n]
}
