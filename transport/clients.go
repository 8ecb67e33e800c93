package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A follower forwards its clients' connections to the leader (see Splicer). All forwarded
// connections share one TLS connection between the two nodes, because each TLS handshake costs two
// HSM signatures. If each client needed its own handshake, unauthenticated clients could overload
// the HSMs just by connecting.
//
// gRPC multiplexes the client connections, with one streaming call for each. The first message of a
// call holds the client's address. Later messages carry the client connection's bytes, in both
// directions.

const (
	passMethod = "/hizo.Clients/Pass"
	// Web UI connections use their own method, so that they reach only the leader's web port.
	browserMethod = "/hizo.Clients/PassBrowser"
)

var passDesc = grpc.StreamDesc{StreamName: "Pass", ClientStreams: true, ServerStreams: true}

// maxForwarded is the maximum number of connections that one follower may forward to the leader at
// once. It is higher than the API's own connection limit, so that the leader, not the follower,
// decides which clients to reject.
const maxForwarded = 8192

// gRPC flow control windows in bytes, for one forwarded connection and for all of them together.
const (
	forwardedWindow = 256 << 10
	sharedWindow    = 8 << 20
)

// Clients returns the listener for client connections that other members forward to this node. A
// connection's RemoteAddr is the original client's address. Closing the listener does not close
// connections that it has already accepted.
func (m *Mux) Clients() net.Listener { return m.clients }

// Browsers is like Clients, but for web UI connections. A node that does not serve the web UI
// closes this listener.
func (m *Mux) Browsers() net.Listener { return m.browsers }

// forwarders holds the connections over which this node forwards client traffic to other members,
// keyed by member ID.
//
// A connection stays open even after its member loses leadership, because a new TLS handshake needs
// the HSMs of both nodes. If the connection were closed while an HSM is down, one late Raft
// heartbeat could stop forwarding until that HSM recovers.
type forwarders struct {
	used atomic.Bool // set once this node has a Splicer

	mu     sync.Mutex
	conns  map[string]*grpc.ClientConn
	closed bool
}

// forwarderPing is the idle time after which a connection for forwarding clients is pinged. It is
// also the timeout of that ping. The ping closes connections that are stuck in TCP retransmission
// backoff after a network partition.
const forwarderPing = 10 * time.Second

// forwarder returns the connection over which this node forwards client traffic to the member with
// the given ID. It connects on first use.
func (m *Mux) forwarder(id string) *grpc.ClientConn {
	f := &m.forwarders
	f.mu.Lock()
	defer f.mu.Unlock()
	if conn := f.conns[id]; conn != nil {
		return conn
	}
	retry := backoff.DefaultConfig
	retry.BaseDelay, retry.MaxDelay = 100*time.Millisecond, time.Second
	conn, err := grpc.NewClient("passthrough:///"+id,
		grpc.WithTransportCredentials(m.Credentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return asConn(m.dialMember(ctx, id, protoClients))
		}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: forwardTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: forwarderPing, Timeout: forwarderPing, PermitWithoutStream: true,
		}),
		grpc.WithStaticStreamWindowSize(forwardedWindow), grpc.WithStaticConnWindowSize(sharedWindow),
		grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(0),
	)
	if err != nil {
		panic(err) // cannot happen: the options are constant
	}
	if f.closed {
		_ = conn.Close()
	} else {
		f.conns[id] = conn
	}
	return conn
}

func (f *forwarders) drop(id string) {
	f.mu.Lock()
	conn := f.conns[id]
	delete(f.conns, id)
	f.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
}

func (f *forwarders) close() {
	f.mu.Lock()
	conns := f.conns
	f.conns, f.closed = nil, true
	f.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
	}
}

func (m *Mux) newForwardServer() *grpc.Server {
	s := grpc.NewServer(grpc.Creds(m.Credentials()), grpc.MaxConcurrentStreams(maxForwarded),
		grpc.MaxHeaderListSize(8<<10),
		grpc.StaticStreamWindowSize(forwardedWindow), grpc.StaticConnWindowSize(sharedWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: forwarderPing / 2, PermitWithoutStream: true,
		}))
	clients, browsers := passDesc, passDesc
	clients.Handler = m.clients.acceptForwarded
	browsers.StreamName, browsers.Handler = "PassBrowser", m.browsers.acceptForwarded
	s.RegisterService(&grpc.ServiceDesc{
		ServiceName: "hizo.Clients", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{clients, browsers},
	}, m)
	return s
}

// acceptForwarded serves one connection that a member forwards.
func (l *acceptQueue) acceptForwarded(_ any, call grpc.ServerStream) error {
	var first wrapperspb.BytesValue
	if err := call.RecvMsg(&first); err != nil {
		return err
	}
	addr, err := parseClientAddr(first.Value)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	here, there := net.Pipe()
	defer here.Close()
	if err := l.offer(&forwardedConn{Conn: there, client: net.TCPAddrFromAddrPort(addr)}); err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	relay(&messageStream{call: call}, here, here.Close)
	return nil
}

// forwardedConn is a client connection that another member accepted and forwarded to this node.
type forwardedConn struct {
	net.Conn
	client net.Addr
}

func (c *forwardedConn) RemoteAddr() net.Addr { return c.client }
func (c *forwardedConn) LocalAddr() net.Addr  { return forwardedAddr{} }

// ForwardedNetwork is the result of LocalAddr().Network() for a connection from Mux.Clients.
const ForwardedNetwork = "forwarded"

type forwardedAddr struct{}

func (forwardedAddr) Network() string { return ForwardedNetwork }
func (forwardedAddr) String() string  { return ForwardedNetwork }

// clientAddrSize is the size of an address on the wire: 16 bytes for an IPv6 or IPv4-mapped address
// (RFC 4291, section 2.5.5.2), and 2 bytes for the port.
const clientAddrSize = 18

func appendClientAddr(b []byte, a netip.AddrPort) []byte {
	ip := a.Addr().As16()
	return append(append(b, ip[:]...), byte(a.Port()>>8), byte(a.Port()))
}

var errClientAddr = errors.New("this is not the address of a client")

func parseClientAddr(b []byte) (netip.AddrPort, error) {
	if len(b) != clientAddrSize {
		return netip.AddrPort{}, errClientAddr
	}
	a := netip.AddrPortFrom(netip.AddrFrom16([16]byte(b)).Unmap(), uint16(b[16])<<8|uint16(b[17]))
	if a.Addr().IsUnspecified() || a.Addr().IsMulticast() || a.Port() == 0 {
		return netip.AddrPort{}, errClientAddr
	}
	return a, nil
}

// relay copies bytes between a client and a server until the server closes the connection. If the
// client closes first, relay calls the `ended` function to notify the server. The caller must close
// both connections after relay returns.
func relay(client, server io.ReadWriter, ended func() error) {
	go func() {
		_, _ = io.Copy(server, client)
		_ = ended()
	}()
	_, _ = io.Copy(client, server)
}

// messageStream carries a byte stream in the messages of a gRPC call.
type messageStream struct {
	call interface {
		SendMsg(any) error
		RecvMsg(any) error
	}
	left []byte // unread part of the last message
}

func (p *messageStream) Read(b []byte) (int, error) {
	for len(p.left) == 0 {
		var m wrapperspb.BytesValue
		if err := p.call.RecvMsg(&m); err != nil {
			return 0, err
		}
		p.left = m.Value
	}
	n := copy(b, p.left)
	p.left = p.left[n:]
	return n, nil
}

func (p *messageStream) Write(b []byte) (int, error) {
	if err := p.call.SendMsg(wrapperspb.Bytes(b)); err != nil {
		return 0, err
	}
	return len(b), nil
}
