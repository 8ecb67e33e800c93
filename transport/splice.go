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
	"google.golang.org/grpc/connectivity"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/hizo/hizo/transport/limit"
	"github.com/hizo/hizo/transport/outbound"
)

// SpliceConfig configures a Splicer.
type SpliceConfig struct {
	Mux *Mux // used to connect to the leader's peer port

	// Leader returns the ID of the node to forward new connections to. An empty ID means that this
	// node serves them, for example because it is the leader or knows of no leader. Leader must not
	// block.
	//
	// A non-empty `port` result is the address of the leader's client port. Connections are then
	// forwarded to that address instead of the leader's peer port, and the leader does not learn
	// the clients' addresses. This is a fallback for nodes that are not allowed to forward over the
	// peer port.
	Leader func() (id, port string)
	// Changed returns a channel that is closed when the leader changes.
	Changed func() <-chan struct{}

	// Browsers is set if the listener serves the web UI. Connections are then forwarded to the
	// leader's Mux.Browsers, and the Leader function must return an empty port.
	//
	// When this node starts forwarding, it may still have browser connections that it serves
	// locally. The Splicer closes them within a second. The browsers then reconnect and are
	// forwarded to the leader.
	Browsers bool
	// Leaderless reports whether this node currently knows of no leader. It is required if Browsers
	// is set, and must not block. Forwarded browser connections are closed only after the node has
	// been without a leader for leaderlessGrace, so that one late heartbeat does not close them.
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
	slots    *limit.Pool // limits the number of forwarded connections

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc

	mu   sync.Mutex
	path *path // route to the current leader; nil if this node serves connections itself
	// The `lost` field is the time at which this node lost track of the leader. It is set only
	// while no leader is known and the connections forwarded to the previous leader are still open.
	lost time.Time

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
	cfg.Mux.forwarders.used.Store(true)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.watchLeader()
	return s
}

// Close closes the listener and all forwarded connections. Connections that Accept has returned
// stay open. Close returns the listener's error.
func (s *Splicer) Close() error {
	s.cancel()
	return s.Listener.Close()
}

// watchLeader closes the forwarded connections whenever the leader changes, so that their clients
// reconnect and reach the new leader.
func (s *Splicer) watchLeader() {
	var tick <-chan time.Time
	if s.cfg.Browsers {
		// also poll, because cfg.Leader's result can change without a new leader
		tick = time.Tick(time.Second)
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

// forward forwards a connection to the leader in the background. If the limit on forwarded
// connections is reached, one connection of the client with the most connections is closed.
func (s *Splicer) forward(p *path, conn net.Conn) {
	ctx, cancel := context.WithCancel(p.ctx)
	reject := func() {
		cancel()
		_ = conn.Close()
		s.cfg.Mux.limited.Add(addrOf(conn))
		s.warn("too many client connections", "limit", s.cfg.MaxConns)
	}
	slot, ok := s.slots.Take(networkOf(conn), 1, reject)
	if !ok {
		reject()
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

// currentPath returns the route to the current leader, or nil if this node serves connections
// itself. If the leader has changed, it closes the route to the former leader.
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
		s.path.end()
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

// path is the route to one leader. Its `end` function closes all connections that were forwarded
// over it.
type path struct {
	mux      *Mux
	id, port string
	method   string
	ctx      context.Context
	end      context.CancelFunc

	// The following fields are used only when forwarding to the leader's client port.
	dialing sync.RWMutex // read-locked during each dial
	dialed  sync.Map     // local addresses of this node's connections to the leader's client port
}

func newPath(m *Mux, id, port string) *path {
	p := &path{mux: m, id: id, port: port, method: passMethod}
	p.ctx, p.end = context.WithCancel(context.Background())
	if port == "" {
		// If the connection to the new leader failed earlier, gRPC would reject all forwarded
		// clients until its next reconnect succeeds. Drop that connection, so that a new one is
		// opened.
		if m.forwarder(id).GetState() == connectivity.TransientFailure {
			m.forwarders.drop(id)
		}
		// connect now, so that the first client does not wait for the slow HSM-signed handshake
		m.forwarder(id).Connect()
	}
	return p
}

// forwardTimeout limits how long a client waits for this node to connect to the leader.
const forwardTimeout = 5 * time.Second

// clientWriteTimeout disconnects a client that stops reading, which frees its connection slot.
const clientWriteTimeout = 30 * time.Second

// forward copies data between a client and the leader until one of them closes the connection, or
// ctx is done.
func (p *path) forward(ctx context.Context, client net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = client.Close() })
	toClient := outbound.WithWriteTimeout(client, clientWriteTimeout)
	slow := time.AfterFunc(forwardTimeout, cancel)
	if p.port != "" {
		leader, err := p.dial(ctx)
		if err != nil {
			return err
		}
		slow.Stop()
		defer p.dialed.Delete(leader.LocalAddr().String())
		context.AfterFunc(ctx, func() { _ = leader.Close() })
		relay(toClient, leader, leader.(*net.TCPConn).CloseWrite)
		return nil
	}
	from, ok := client.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return fmt.Errorf("%s: %w", client.RemoteAddr(), errClientAddr)
	}
	call, err := p.mux.forwarder(p.id).NewStream(ctx, &passDesc, p.method)
	slow.Stop()
	if err == nil {
		err = call.SendMsg(wrapperspb.Bytes(appendClientAddr(nil, from.AddrPort())))
	}
	if err != nil {
		return err
	}
	relay(toClient, &messageStream{call: call}, call.CloseSend)
	return nil
}

// The leader's client address may lead back to this node, for example through a load balancer. This
// node would then forward its own connection again, in an endless loop. To prevent the loop, the
// node remembers the connections that it dials, and serves them locally if they come back.

// dial connects to the leader's client port.
func (p *path) dial(ctx context.Context) (net.Conn, error) {
	p.dialing.RLock()
	defer p.dialing.RUnlock()
	conn, err := TCP{}.Dial(ctx, p.port)
	if err == nil {
		p.dialed.Store(conn.LocalAddr().String(), nil)
	}
	return conn, err
}

// isOwnConn reports whether an accepted connection is one that this node dialed itself, which means
// that it has looped back. It waits for dials in progress, because a connection can be accepted
// before its dial returns.
func (p *path) isOwnConn(conn net.Conn) bool {
	if p.port == "" {
		return false
	}
	p.dialing.Lock()
	defer p.dialing.Unlock()
	_, own := p.dialed.Load(conn.RemoteAddr().String())
	return own
}
