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
	Mux *Mux // of this node

	// Leader returns the id of the node to which new connections go. "" keeps them here, for example because this node leads or
	// knows no leader.
	//
	// If port is not "", the leader accepts no clients at its peer port. Connections then go to port, which is the address of
	// its client port, and the leader sees this node's address instead of the client's. Leader must not block.
	Leader func() (id, port string)
	// Changed returns a channel that is closed when another node leads.
	Changed func() <-chan struct{}

	// Browsers sends connections to the leader's Mux.Browsers; Leader must return no port then. A browser can't look for the
	// leader itself. So connections that have stayed here are closed within a second of Leader naming a node.
	Browsers bool
	// Leaderless reports whether this node knows no leader; Browsers needs it. One late heartbeat causes that, and usually the leader
	// stays the same. So browsers that were passed on keep their connections for leaderlessGrace. Leaderless must not block.
	Leaderless func() bool

	MaxConns int // connections that are passed on at the same time; default 8192
	Logger   *slog.Logger
}

const leaderlessGrace = 2 * time.Second

// Splicer is the listener for clients. While this node is a follower, it passes each connection on to the leader, without
// looking into it. TLS ends at the leader, so this node sees no value. Accept returns only the connections that stay here.
type Splicer struct {
	net.Listener
	cfg      SpliceConfig
	log      *slog.Logger
	warnings *rate.Limiter
	places   *limit.Pool // one for each connection that is passed on

	ctx    context.Context // ends with Close
	cancel context.CancelFunc

	mu   sync.Mutex
	path *path     // to the present leader; nil: connections stay here
	lost time.Time // since when path is kept without a leader; zero: it is not

	stayed sync.Map // the open *stayingConn, as keys
}

// NewSplicer wraps a TCP listener.
func NewSplicer(ln net.Listener, cfg SpliceConfig) *Splicer {
	if cfg.MaxConns <= 0 {
		cfg.MaxConns = maxPassed
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Splicer{
		Listener: ln, cfg: cfg, log: cfg.Logger.With("component", "splice"),
		warnings: rate.NewLimiter(1, 5), places: limit.NewPool(cfg.MaxConns, cfg.MaxConns),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.follow()
	return s
}

// Close closes the listener, and the connections that were passed on. It does not close those that Accept has returned.
func (s *Splicer) Close() error {
	s.cancel()
	return s.Listener.Close()
}

// follow ends the connections to a former leader, so that their clients connect again.
func (s *Splicer) follow() {
	var tick <-chan time.Time
	if s.cfg.Browsers {
		tick = time.Tick(time.Second) // Leader may depend on more than who leads
	}
	for {
		changed := s.cfg.Changed()
		if s.present() != nil {
			for conn := range s.stayed.Range {
				_ = conn.(net.Conn).Close()
			}
		}
		select {
		case <-tick:
		case <-changed:
		case <-s.ctx.Done():
			s.present()
			return
		}
	}
}

// Accept returns the next connection that stays at this node.
func (s *Splicer) Accept() (net.Conn, error) {
	for {
		conn, err := s.Listener.Accept()
		if err != nil {
			return nil, err
		}
		p := s.present()
		if p == nil {
			if s.cfg.Browsers {
				conn = &stayingConn{conn, s}
				s.stayed.Store(conn, nil)
			}
			return conn, nil
		}
		if p.made(conn) {
			s.warn("the leader's client address leads back to this node; correct the advertised client addresses", "leader", p.port)
			return conn, nil
		}
		s.passOn(p, conn)
	}
}

// stayingConn is a browser's connection that this node serves itself.
type stayingConn struct {
	net.Conn
	s *Splicer
}

func (c *stayingConn) Close() error {
	c.s.stayed.Delete(c)
	return c.Conn.Close()
}

// passOn passes a connection on in the background. If there is no room, the client that has most connections loses one.
func (s *Splicer) passOn(p *path, conn net.Conn) {
	ctx, cancel := context.WithCancel(p.ctx)
	refuse := func() {
		cancel()
		_ = conn.Close()
		s.cfg.Mux.limited.Add(addrOf(conn))
		s.warn("too many client connections", "limit", s.cfg.MaxConns)
	}
	place, ok := s.places.Take(networkOf(conn), 1, refuse)
	if !ok {
		refuse()
		return
	}
	go func() {
		defer cancel()
		defer place.Leave()
		if err := p.pass(ctx, conn); err != nil && ctx.Err() == nil {
			s.warn("cannot pass a client on to the leader", "leader", p.id, "error", err)
		}
	}()
}

func (s *Splicer) warn(text string, args ...any) {
	if s.warnings.Allow() {
		s.log.Warn(text, args...)
	}
}

// present returns the path to the present leader, and nil if connections stay here. It closes the path to a former leader.
func (s *Splicer) present() *path {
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
		s.log.Warn("clients are passed on to the leader's client port, so the leader sees this node's address instead of theirs: this node is not approved yet",
			"leader", id, "address", port)
	}
	s.path = newPath(s.cfg.Mux, id, port)
	if s.cfg.Browsers {
		s.path.method = browserMethod
	}
	return s.path
}

// path leads to one leader. Closing it ends all connections that were passed on by it.
type path struct {
	id, port string
	method   string
	ctx      context.Context
	end      context.CancelFunc
	shared   *grpc.ClientConn // the stream to the leader's peer port; unused if there is a port

	// Only with a port:
	dialling sync.RWMutex // held for reading by each dial
	dialled  sync.Map     // local addresses of the connections to port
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
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: passTimeout}),
		grpc.WithStaticStreamWindowSize(passedWindow), grpc.WithStaticConnWindowSize(sharedWindow),
		grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(0),
	)
	if err != nil {
		panic(err) // the options are constant
	}
	if port == "" {
		p.shared.Connect() // now and for good, so that no client waits for the HSMs
	}
	return p
}

func (p *path) close() {
	p.end()
	_ = p.shared.Close()
}

// passTimeout limits how long a client waits for a stream to the leader.
const passTimeout = 5 * time.Second

// pass joins a client with the leader until one of them ends the connection, or ctx ends.
func (p *path) pass(ctx context.Context, client net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = client.Close() })
	slow := time.AfterFunc(passTimeout, cancel)
	if p.port != "" {
		leader, err := p.dial(ctx)
		if err != nil {
			return err
		}
		slow.Stop()
		defer p.dialled.Delete(leader.LocalAddr().String())
		context.AfterFunc(ctx, func() { _ = leader.Close() })
		relay(reader{client}, leader, leader.(*net.TCPConn).CloseWrite)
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
	relay(reader{client}, &pieces{call: call}, call.CloseSend)
	return nil
}

// The leader's client port may lead back to this node, for example if its address is that of a load balancer. Then this node
// would accept its own connections as those of clients, pass them on again, and so on without end. So it serves its own
// connections itself.

// dial connects to the leader's client port.
func (p *path) dial(ctx context.Context) (net.Conn, error) {
	p.dialling.RLock()
	defer p.dialling.RUnlock()
	d := net.Dialer{KeepAliveConfig: keepAlive}
	conn, err := d.DialContext(ctx, "tcp", p.port)
	if err == nil {
		p.dialled.Store(conn.LocalAddr().String(), nil)
	}
	return conn, err
}

// made reports whether this node has made an accepted connection itself. It waits for dials that are under way, because a
// connection can be accepted before its dial returns.
func (p *path) made(conn net.Conn) bool {
	if p.port == "" {
		return false
	}
	p.dialling.Lock()
	defer p.dialling.Unlock()
	_, own := p.dialled.Load(conn.RemoteAddr().String())
	return own
}
