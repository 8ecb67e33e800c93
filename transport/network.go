package transport

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// fallbackDelay is how long to wait for a dial by host name before also dialing the member's last
// known IP address.
const fallbackDelay = 300 * time.Millisecond

// connect opens a TCP connection to a peer. If the peer is a member whose address has a host name,
// DNS may fail or be slow. In that case, connect also tries the IP address at which the member last
// authenticated. Using an outdated IP address is safe, because the TLS handshake still verifies the
// member's key.
func (m *Mux) connect(ctx context.Context, peer Peer) (net.Conn, error) {
	last, known := m.lastIP.Load(peer.ID)
	host, port, _ := net.SplitHostPort(peer.Addr)
	if _, err := netip.ParseAddr(host); err == nil || !known {
		return m.cfg.Network.Dial(ctx, peer.Addr)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
	}
	dial := func(addr string) <-chan result {
		done := make(chan result)
		go func() {
			conn, err := m.cfg.Network.Dial(ctx, addr)
			select {
			case done <- result{conn, err}:
			case <-ctx.Done():
				if err == nil {
					_ = conn.Close()
				}
			}
		}()
		return done
	}
	fallback := time.NewTimer(fallbackDelay)
	defer fallback.Stop()
	byName, wait := dial(peer.Addr), fallback.C
	var byIP <-chan result
	var errs error
	for byName != nil || wait != nil || byIP != nil {
		select {
		case r := <-byName:
			if _, dns := errors.AsType[*net.DNSError](r.err); !dns {
				return r.conn, r.err
			}
			byName, errs = nil, errors.Join(errs, r.err)
			fallback.Reset(0)
		case <-wait:
			wait, byIP = nil, dial(net.JoinHostPort(last.(netip.Addr).String(), port))
		case r := <-byIP:
			if r.err == nil {
				if m.rejections.Allow() {
					m.log.Warn("DNS fails or is slow; connected to the member's last IP address", "peer", peer.ID,
						"host", host, "address", last)
				}
				return r.conn, nil
			}
			byIP, errs = nil, errors.Join(errs, r.err)
		case <-ctx.Done():
			return nil, errors.Join(errs, context.Cause(ctx))
		}
	}
	return nil, errs
}

// Network opens the connections of the peer port. Tests replace TCP with an in-memory network, so
// that they can run a cluster in simulated time. Addresses have the form host:port. The addresses
// of a connection must have the type *net.TCPAddr.
type Network interface {
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP is the Network that uses real TCP connections. It enables TCP keep-alives, which detect a
// dead peer after about half a minute.
type TCP struct{}

var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// Listen implements Network. It returns the errors of net.Listen.
func (TCP) Listen(addr string) (net.Listener, error) {
	return (&net.ListenConfig{KeepAliveConfig: keepAlive}).Listen(context.Background(), "tcp", addr)
}

// Dial implements Network. It uses no proxy, resolves names as outbound.Lookup does, and returns
// the errors of net.Dial.
func (TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := outbound.Dial(ctx, outbound.Direct, addr)
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(keepAlive) // net.Dialer ignores this error too
	}
	return conn, err
}
