package transport

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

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

// All members use the same version of memberlist's encryption, so gossipPort accepts only that one.
const (
	encryptionVersion = 1
	streamHeader      = 5 // bytes before the version on a TCP connection: the type and the length
)

// gossipPort is a memberlist transport that limits and checks unauthenticated input.
type gossipPort struct {
	*memberlist.NetTransport
	labelHeader int // bytes before each packet and each accepted stream: a type, a length and the label
	packets     chan *memberlist.Packet
	streams     chan net.Conn
	done        chan struct{}
}

// listenForGossip opens the port that mc specifies, and stores the actual port number in mc.
func listenForGossip(mc *memberlist.Config) (*gossipPort, error) {
	cfg := &memberlist.NetTransportConfig{BindAddrs: []string{mc.BindAddr}, BindPort: mc.BindPort, Logger: mc.Logger}
	inner, err := memberlist.NewNetTransport(cfg)
	// Retry with another random port. The port was chosen because it is free for TCP, but it may be
	// in use for UDP.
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
	p := &gossipPort{
		NetTransport: inner, labelHeader: 2 + len(mc.Label), packets: make(chan *memberlist.Packet),
		streams: make(chan net.Conn), done: make(chan struct{}),
	}
	go p.serve()
	go p.filterPackets()
	return p, nil
}

func (p *gossipPort) filterPackets() {
	for {
		select {
		case packet := <-p.NetTransport.PacketCh():
			if len(packet.Buf) <= p.labelHeader || packet.Buf[p.labelHeader] != encryptionVersion {
				continue
			}
			select {
			case p.packets <- packet:
			case <-p.done:
			}
		case <-p.done:
			return
		}
	}
}

func (p *gossipPort) serve() {
	slots := limit.NewPublicSlots(gossipConnections)
	// No network is exempt from this CPU budget, so it also applies to cluster members. Members
	// stay well below the limit, because each connects only about twice a minute.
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
				case p.streams <- newGossipConn(held, p.labelHeader+streamHeader):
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

// PacketCh implements memberlist.Transport.
func (p *gossipPort) PacketCh() <-chan *memberlist.Packet { return p.packets }

// DialAddressTimeout implements memberlist.NodeAwareTransport, by which memberlist opens all
// connections.
func (p *gossipPort) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := p.NetTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	return newGossipConn(conn, streamHeader), nil
}

// Shutdown implements memberlist.Transport. memberlist calls it once.
func (p *gossipPort) Shutdown() error {
	defer close(p.done)
	return p.NetTransport.Shutdown()
}

// gossipConn is a connection that carries one message. At most gossipBytes can be read from it.
type gossipConn struct {
	net.Conn
	rest      io.Reader
	versionAt int // position of the encryption version in the unread bytes; negative once it is checked
}

func newGossipConn(conn net.Conn, versionAt int) *gossipConn {
	return &gossipConn{conn, io.LimitReader(conn, gossipBytes), versionAt}
}

var errEncryptionVersion = errors.New("the message has another encryption version")

func (c *gossipConn) Read(b []byte) (int, error) {
	n, err := c.rest.Read(b)
	if 0 <= c.versionAt && c.versionAt < n && b[c.versionAt] != encryptionVersion {
		c.rest = io.MultiReader() // has no bytes
		return 0, errEncryptionVersion
	}
	c.versionAt -= n
	return n, err
}
