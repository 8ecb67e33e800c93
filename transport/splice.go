package transport

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/hizo/hizo/transport/limit"
)

// SpliceConfig configures a Splicer.
type SpliceConfig struct {
	Mux *Mux // this node's peer port

	// Leader returns the ID of the node to forward new connections to. "" means that this node
	// serves them, for example because it is the leader or knows none.
	//
	// A non-empty port is the address of the leader's client port. It is used if the leader accepts
	// no forwarded connections from this node at its peer port. The leader then sees this node's
	// address instead of the client's. Leader must not block.
	Leader func() (id, port string)
	// Changed returns a channel that is closed when the leader changes.
	Changed func() <-chan struct{}

	// Browsers forwards connections to the leader's Mux.Browsers; Leader must then return no port.
	// A browser can't find the leader by itself, so locally served connections are closed within a
	// second after Leader returns a node.
	Browsers bool
	// Leaderless reports whether this node knows no leader. It is required with Browsers, and must
	// not block. One late heartbeat can cause this state without a leader change, so forwarded
	// browsers keep their connections for leaderlessGrace.
	Leaderless func() bool

	MaxConns int // maximum connections forwarded at once; default 8192
	Logger   *slog.Logger
}

const leaderlessGrace = 2 * time.Second

// Splicer is the listener for clients. While this node is a follower, it forwards each connection
// to the leader without decrypting it. TLS terminates at the leader, so this node sees no secret.
// Accept returns only the connections that this node serves itself.
type Splicer struct {
	net.Listener
	cfg      SpliceConfig
	log      *slog.Logger
	warnings *rate.Limiter
	slots    *limit.Pool // one slot per forwarded connection

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc

	mu   sync.Mutex
	path *path     // route to the current leader; nil if connections are served locally
	lost time.Time // time at which the leader was lost, while its route is still kept; otherwise zero

	localConns sync.Map // set of open *localConn
}

// NewSplicer wraps a TCP listener.
func NewSplicer(ln net.Listener, cfg SpliceConfig) *Splicer {
	if cfg.MaxConns <= 0 {
		cfg.MaxConns = maxForwarded
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Splicer{
		Listener: ln, cfg: cfg, log: cfg.Logger.With("component", "splice"),
		warnings: rate.NewLimiter(1, 5), slots: limit.NewPool(cfg.MaxConns, cfg.MaxConns),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.watchLeader()
	return s
}

// Close closes the listener, and the forwarded connections, but not those that Accept has returned.
// It returns the listener's error.
func (s *Splicer) Close() error {
	s.cancel()
	return s.Listener.Close()
}

// watchLeader closes the connections to a former leader, so that their clients reconnect.
func (s *Splicer) watchLeader() {
	var tick <-chan time.Time
	if s.cfg.Browsers {
		tick = time.Tick(time.Second) // the result of Leader can change without a leader change
	}
	for {
		changed := s.cfg.Changed()
		if s.currentPath() != nil {
			for conn := range s.localConns.Range {
				_ = conn.(net.Conn).Close()
			}
		}
		select {
		case <-tick:
		case <-changed:
		case <-s.ctx.Done():
			s.currentPath()
			return
		}
	}
}

// Accept returns the next connection that this node serves itself, or the listener's error.
func (s *Splicer) Accept() (net.Conn, error) {
	for {
		conn, err := s.Listener.Accept()
		if err != nil {
			return nil, err
		}
		p := s.currentPath()
		if p == nil {
			if s.cfg.Browsers {
				conn = &localConn{conn, s}
				s.localConns.Store(conn, nil)
			}
			return conn, nil
		}
		if p.isOwnConn(conn) {
			s.warn("the leader's client address leads back to this node; correct the advertised client addresses",
				"leader", p.port)
			return conn, nil
		}
		s.forward(p, conn)
	}
}

// localConn is a browser's connection that this node serves itself.
type localConn struct {
	net.Conn
	s *Splicer
}

func (c *localConn) Close() error {
	c.s.localConns.Delete(c)
	return c.Conn.Close()
}

// forward forwards a connection in the background. If no slot is free, the client with the most
// connections loses one.
func (s *Splicer) forward(p *path, conn net.Conn) {
	ctx, cancel := context.WithCancel(p.ctx)
	refuse := func() {
		cancel()
		_ = conn.Close()
		s.cfg.Mux.limited.Add(addrOf(conn))
		s.warn("too many client connections", "limit", s.cfg.MaxConns)
	}
	slot, ok := s.slots.Take(networkOf(conn), 1, refuse)
	if !ok {
		refuse()
		return
	}
	go func() {
		defer cancel()
		defer slot.Release()
		if err := p.forward(ctx, conn); err != nil && ctx.Err() == nil {
			s.warn("cannot pass a client on to the leader", "leader", p.id, "error", err)
		}
	}()
}

func (s *Splicer) warn(text string, args ...any) {
	if s.warnings.Allow() {
		s.log.Warn(text, args...)
	}
}

// currentPath returns the path to the current leader, or nil if connections are served locally. It
// closes the path to a former leader.
func (s *Splicer) currentPath() *path {
	s.mu.Lock()
	defer s.mu.Unlock()
	id, port := s.cfg.Leader()
	if s.ctx.Err() != nil {
		id = ""
	} else if id == "" && s.path != nil && s.cfg.Browsers && s.cfg.Leaderless() {
		if s.lost = cmp.Or(s.lost, time.Now()); time.Since(s.lost) < leaderlessGrace {
			return nil
		}
	}
	s.lost = time.Time{}
	if s.path != nil && s.path.id == id && s.path.port == port {
		return s.path
	}
	if s.path != nil {
		s.path.close()
		s.path = nil
	}
	if id == "" {
		return nil
	}
	if port != "" {
		s.log.Warn("clients are forwarded to the leader's client port, so the leader sees this node's address instead of theirs: this node is not approved yet",
			"leader", id, "address", port)
	}
	s.path = newPath(s.cfg.Mux, id, port)
	if s.cfg.Browsers {
		s.path.method = browserMethod
	}
	return s.path
}

// path is the route to one leader. Closing it closes all connections that were forwarded over it.
type path struct {
	id, port string
	method   string
	ctx      context.Context
	end      context.CancelFunc
	shared   *grpc.ClientConn // connection to the leader's peer port; unused when forwarding to its client port

	// Used only when forwarding to the leader's client port.
	dialing sync.RWMutex // read-locked during each dial
	dialed  sync.Map     // local addresses of this node's connections to the leader's client port
}

func newPath(m *Mux, id, port string) *path {
	p := &path{id: id, port: port, method: passMethod}
	p.ctx, p.end = context.WithCancel(context.Background())
	retry := backoff.DefaultConfig
	retry.BaseDelay, retry.MaxDelay = 100*time.Millisecond, time.Second
	var err error
	p.shared, err = grpc.NewClient("passthrough:///"+id,
		grpc.WithTransportCredentials(m.Credentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return asConn(m.dialMember(ctx, id, protoClients))
		}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: forwardTimeout}),
		grpc.WithStaticStreamWindowSize(forwardedWindow), grpc.WithStaticConnWindowSize(sharedWindow),
		grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(0),
	)
	if err != nil {
		panic(err) // cannot happen: the options are constant
	}
	if port == "" {
		p.shared.Connect() // connect eagerly, so that no client waits for the HSM handshake
	}
	return p
}

func (p *path) close() {
	p.end()
	_ = p.shared.Close()
}

// forwardTimeout limits how long a client waits for a stream to the leader.
const forwardTimeout = 5 * time.Second

// forward relays between a client and the leader until one of them closes the connection, or ctx is
// done.
func (p *path) forward(ctx context.Context, client net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = client.Close() })
	slow := time.AfterFunc(forwardTimeout, cancel)
	if p.port != "" {
		leader, err := p.dial(ctx)
		if err != nil {
			return err
		}
		slow.Stop()
		defer p.dialed.Delete(leader.LocalAddr().String())
		context.AfterFunc(ctx, func() { _ = leader.Close() })
		relay(timeoutConn{client}, leader, leader.(*net.TCPConn).CloseWrite)
		return nil
	}
	from, ok := client.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return fmt.Errorf("%s: %w", client.RemoteAddr(), errClientAddr)
	}
	call, err := p.shared.NewStream(ctx, &passDesc, p.method)
	slow.Stop()
	if err == nil {
		err = call.SendMsg(wrapperspb.Bytes(appendClientAddr(nil, from.AddrPort())))
	}
	if err != nil {
		return err
	}
	relay(timeoutConn{client}, &messageStream{call: call}, call.CloseSend)
	return nil
}

// The leader's client port may lead back to this node, for example if its address is that of a load
// balancer. Then this node would accept its own connections as those of clients, forward them
// again, and loop forever. So it serves its own connections itself.

// dial connects to the leader's client port.
func (p *path) dial(ctx context.Context) (net.Conn, error) {
	p.dialing.RLock()
	defer p.dialing.RUnlock()
	d := net.Dialer{KeepAliveConfig: keepAlive}
	conn, err := d.DialContext(ctx, "tcp", p.port)
	if err == nil {
		p.dialed.Store(conn.LocalAddr().String(), nil)
	}
	return conn, err
}

// isOwnConn reports whether this node itself dialed an accepted connection. It waits for dials in
// progress, because a connection can be accepted before its dial returns.
func (p *path) isOwnConn(conn net.Conn) bool {
	if p.port == "" {
		return false
	}
	p.dialing.Lock()
	defer p.dialing.Unlock()
	_, own := p.dialed.Load(conn.RemoteAddr().String())
	return own
}
