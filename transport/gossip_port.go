package transport

import (
	"io"
	"net"
	"net/netip"

	"github.com/hashicorp/memberlist"

	"github.com/hizo/hizo/transport/limit"
)

// Limits for TCP connections to the gossip port. A sender is unauthenticated until a whole message
// has been read and decrypted.
const (
	gossipConnections = 32
	// maximum bytes read per connection; gossip needs a few hundred bytes per member
	gossipBytes = 256 << 10
)

// gossipPort is a memberlist transport that limits unauthenticated TCP connections.
type gossipPort struct {
	*memberlist.NetTransport
	streams chan net.Conn
	done    chan struct{}
}

// listenForGossip opens the port that mc specifies, and stores the actual port number in mc.
func listenForGossip(mc *memberlist.Config) (*gossipPort, error) {
	cfg := &memberlist.NetTransportConfig{BindAddrs: []string{mc.BindAddr}, BindPort: mc.BindPort, Logger: mc.Logger}
	inner, err := memberlist.NewNetTransport(cfg)
	// retry, because the chosen TCP port may be taken for UDP
	for try := 0; err != nil && mc.BindPort == 0 && try < 10; try++ {
		inner, err = memberlist.NewNetTransport(cfg)
	}
	if err != nil {
		return nil, err
	}
	if mc.BindPort == 0 {
		mc.BindPort = inner.GetAutoBindPort()
		mc.AdvertisePort = mc.BindPort
	}
	p := &gossipPort{NetTransport: inner, streams: make(chan net.Conn), done: make(chan struct{})}
	go p.serve()
	return p, nil
}

func (p *gossipPort) serve() {
	slots := limit.NewPublicSlots(gossipConnections)
	// The set of exempt networks is empty, so cluster members are subject to the CPU limit too.
	// They stay well below it, because a member connects only about twice a minute.
	budget := limit.NewBudget(unauthenticatedCPUBurst, limit.NewKnownNetworks(nil))
	for {
		select {
		case conn := <-p.NetTransport.StreamCh():
			conn, ok := budget.Admit(conn, func(netip.Addr) {})
			if !ok {
				continue
			}
			if held, ok := slots.Hold(conn, func(netip.Addr) {}); ok {
				select {
				case p.streams <- limitedConn{Conn: held, rest: io.LimitReader(held, gossipBytes)}:
				case <-p.done:
					_ = held.Close()
				}
			}
		case <-p.done:
			return
		}
	}
}

// StreamCh implements memberlist.Transport.
func (p *gossipPort) StreamCh() <-chan net.Conn { return p.streams }

// Shutdown implements memberlist.Transport. memberlist calls it once.
func (p *gossipPort) Shutdown() error {
	defer close(p.done)
	return p.NetTransport.Shutdown()
}

// limitedConn is a connection from which only a fixed number of bytes can be read.
type limitedConn struct {
	net.Conn
	rest io.Reader
}

func (c limitedConn) Read(b []byte) (int, error) { return c.rest.Read(b) }
