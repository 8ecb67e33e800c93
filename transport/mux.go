// Package transport connects the nodes of a cluster. Raft and the RPCs between nodes share one TLS
// port, called the peer port (Mux). A gossip protocol distributes the members' addresses (Gossip).
// A follower forwards client connections to the leader without decrypting them (Splicer).
//
// A node authenticates another node by its public key, which is pinned in the member list
// (Directory). Certificate dates are ignored between members.
//
// To disconnect a member, first remove it from the Directory and then call Mux.Drop. This also
// closes streams that are still being opened, because each stream is checked against the Directory
// again after the Mux has registered it.
//
// This package writes nothing to disk, so a crash loses only connections.
package transport

import (
	"cmp"
	"context"
	"crypto"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport/limit"
)

// ALPN protocol names (RFC 7301) for the stream types on the peer port.
const (
	protoRaft    = "hizo-raft/1"
	protoPeer    = "hizo-peer/1"
	protoClients = "hizo-clients/1" // carries client connections that a follower forwards to the leader
	protoJoin    = "hizo-join/1"
)

// Config identifies this node and its peers. ID, Signer and Directory are required.
type Config struct {
	Addr      string // listen address, host:port
	ID        string // this node's Raft ServerID
	Signer    crypto.Signer
	Directory Directory
	Logger    *slog.Logger
	Network   Network // default TCP
	// Clock is used for the validity dates of short-lived TLS certificates. The default is
	// time.Now.
	Clock func() time.Time

	HandshakeTimeout time.Duration // maximum time to authenticate a new connection; default 5 s
	// MaxHandshakes is the maximum number of concurrent TLS handshakes. Members and non-members
	// each have their own limit of this size. The default is 64.
	MaxHandshakes  int
	MaxJoiners     int           // maximum concurrent streams from non-members; default 64
	JoinerLifetime time.Duration // maximum duration of a stream from a joining node; default 5 min
}

// Mux serves the peer port, the single TLS port for Raft and for RPCs between nodes. Create a Mux
// with Listen.
type Mux struct {
	cfg    Config
	log    *slog.Logger
	tcp    net.Listener
	server *tls.Config
	cert   tls.Certificate // self-signed certificate for the identity key
	signer *seal.Signer    // signs with cfg.Signer

	delegated atomic.Pointer[tls.Certificate] // certificate for the in-memory key that signs incoming handshakes
	// The `untrusted` map holds a *rate.Limiter for each unapproved or quarantined member, keyed by
	// member ID. Each limiter bounds the HSM signatures that the member can trigger by connecting.
	untrusted sync.Map
	lastIP    sync.Map // by member ID, the netip.Addr at which the member last authenticated
	dials     sync.Map // dialKey to *sharedDial

	raft, peers, joiners *acceptQueue
	forwarding           *acceptQueue // streams on which members forward client connections
	forwardServer        *grpc.Server // gRPC server for the forwarding streams
	clients, browsers    *acceptQueue // forwarded API and web connections

	members        *limit.KnownNetworks // addresses from which a member has authenticated
	pendingMembers pending              // handshakes in progress from members' addresses
	pending        pending              // handshakes in progress from all other addresses
	joining        *limit.Slots
	limited        limit.Rejections

	streams    registry
	warm       [warmStreams + lateStreams]spareStreams
	forwarders forwarders
	rejections *rate.Limiter // rate-limits the log lines that unauthenticated peers can cause

	ctx    context.Context // canceled by Close
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup
}

// Listen opens the peer port and starts accepting streams. It fails if a required field is missing,
// if the key is unsupported (ErrUnsupportedKey), or if the Signer or net.Listen fails.
func Listen(cfg Config) (*Mux, error) {
	if cfg.ID == "" || cfg.Signer == nil || cfg.Directory == nil {
		return nil, errors.New("transport needs an ID, a Signer and a Directory")
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Network == nil {
		cfg.Network = TCP{}
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.HandshakeTimeout = cmp.Or(cfg.HandshakeTimeout, 5*time.Second)
	cfg.MaxHandshakes = cmp.Or(cfg.MaxHandshakes, 64)
	cfg.MaxJoiners = cmp.Or(cfg.MaxJoiners, 64)
	cfg.JoinerLifetime = cmp.Or(cfg.JoinerLifetime, 5*time.Minute)
	cert, err := selfSigned(cfg.ID, cfg.Signer)
	if err != nil {
		return nil, err
	}
	tcp, err := cfg.Network.Listen(cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("listen on the peer port: %w", err)
	}
	m := &Mux{
		cfg:        cfg,
		log:        cfg.Logger.With("component", "transport"),
		cert:       cert,
		signer:     seal.NewSigner(cfg.Signer),
		forwarders: forwarders{conns: make(map[string]*grpc.ClientConn)},
		members:    limit.NewKnownNetworks(nil),
		rejections: limit.LogLines(),
	}
	m.ctx, m.cancel = context.WithCancelCause(context.Background())
	if err := m.rotateDelegatedKey(); err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	m.tcp = limit.NewBudget(unauthenticatedCPUBurst, m.members).Listener(tcp, m.limited.Add)
	m.pending = pending{limit: cfg.MaxHandshakes, rejected: m.limited.Add}
	m.pendingMembers = pending{limit: cfg.MaxHandshakes, rejected: m.limited.Add}
	// Allocate twice cfg.MaxJoiners, because half of the slots are reserved for existing members.
	// Members need these slots because they also open join streams, to discover each other.
	m.joining = limit.NewSlots(2*cfg.MaxJoiners, m.members)
	m.server = &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{protoRaft, protoPeer, protoClients, protoJoin},
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true, // a resumed TLS session would skip the check of the peer's key
		VerifyConnection: func(state tls.ConnectionState) error {
			_, err := m.admit(state)
			return err
		},
	}
	closer := func(proto string) func() {
		return func() { m.streams.abort(func(s *Stream) bool { return s.proto == proto }) }
	}
	m.raft = newAcceptQueue(nodeAddr(cfg.ID), acceptBacklog, closer(protoRaft))
	m.peers = newAcceptQueue(tcp.Addr(), acceptBacklog, closer(protoPeer))
	m.joiners = newAcceptQueue(tcp.Addr(), acceptBacklog, closer(protoJoin))
	m.forwarding = newAcceptQueue(tcp.Addr(), acceptBacklog, closer(protoClients))
	// Use a large backlog, because all clients reconnect at once after a failover.
	m.clients = newAcceptQueue(tcp.Addr(), maxForwarded, func() {})
	m.browsers = newAcceptQueue(tcp.Addr(), maxForwarded, func() {})
	m.forwardServer = m.newForwardServer()
	for i := range m.warm {
		m.warm[i].init()
	}
	m.wg.Go(func() { _ = m.forwardServer.Serve(m.forwarding) }) // Serve returns when the Mux is closed
	m.wg.Go(m.serve)
	m.wg.Go(m.delegateLoop)
	return m, nil
}

// unauthenticatedCPUBurst is the CPU time that connections from one network may use in a burst.
// Networks from which a member has authenticated are exempt.
const unauthenticatedCPUBurst = time.Second

// Addr returns the address of the peer port.
func (m *Mux) Addr() net.Addr { return m.tcp.Addr() }

// Peers returns the listener for RPC streams from other members.
func (m *Mux) Peers() net.Listener { return m.peers }

// Joiners returns the listener for join streams, which non-members may open too. The remote node
// has proven possession of its key, which PeerOf returns.
func (m *Mux) Joiners() net.Listener { return m.joiners }

// Limited returns a summary of the connections that were rejected because of a limit since the
// previous call. It covers the peer port and any Splicer that uses this Mux.
func (m *Mux) Limited() limit.Flood { return m.limited.Drain() }

// Drop aborts all streams from and to a member. Remove the member from the Directory first, so that
// it cannot open new streams.
func (m *Mux) Drop(id string) {
	for i := range m.warm {
		m.warm[i].drop(id)
	}
	m.forwarders.drop(id)
	m.lastIP.Delete(id)
	if n := m.streams.abort(func(s *Stream) bool { return s.peer.ID == id }); n > 0 {
		m.log.Info("closed the streams of a removed member", "peer", id, "streams", n)
	}
}

// Close closes the port and all streams, and waits for their goroutines. It returns the error of
// closing the TCP listener.
func (m *Mux) Close() error {
	m.cancel(net.ErrClosed)
	err := m.tcp.Close()
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}
	m.pending.closeAll()
	m.pendingMembers.closeAll()
	for i := range m.warm {
		m.warm[i].close()
	}
	m.forwarders.close()
	for _, l := range []*acceptQueue{m.raft, m.peers, m.joiners, m.clients, m.browsers} {
		_ = l.Close()
	}
	m.forwardServer.Stop()
	m.streams.close()
	m.wg.Wait()
	return err
}

// serve accepts connections. It runs each handshake in its own goroutine, so that a slow client
// cannot block the accept loop. The number of concurrent handshakes is limited by m.pending and
// m.pendingMembers.
func (m *Mux) serve() {
	var pause time.Duration
	for {
		conn, err := m.tcp.Accept()
		if err != nil {
			if m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// Most likely the process has too many open files. Wait until some are closed.
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			m.log.Warn("the peer port cannot accept; check the limit of open files", "error", err, "pause", pause)
			select {
			case <-time.After(pause):
			case <-m.ctx.Done():
				return
			}
			continue
		}
		pause = 0
		waiting := &m.pending
		if m.members.Has(addrOf(conn)) {
			waiting = &m.pendingMembers
		}
		if !waiting.add(conn) {
			_ = conn.Close()
			return
		}
		m.wg.Go(func() {
			defer waiting.remove(conn)
			m.handshake(conn)
		})
	}
}

// handshake runs the TLS handshake on an accepted connection. It passes the connection to an
// acceptQueue on success, and closes it on failure.
func (m *Mux) handshake(conn net.Conn) {
	ctx, cancel := context.WithTimeout(m.ctx, m.cfg.HandshakeTimeout)
	defer cancel()
	var shown *tls.Certificate
	conf := m.server.Clone()
	conf.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		shown = m.delegated.Load()
		return shown, nil
	}
	tc := tls.Server(conn, conf)
	if err := tc.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		m.logRejection(conn, err)
		return
	}
	state := tc.ConnectionState()
	peer, err := m.admit(state)
	if err != nil {
		_ = conn.Close()
		m.logRejection(conn, err)
		return
	}
	s := &Stream{Conn: tc, peer: peer, proto: state.NegotiatedProtocol, registry: &m.streams}
	if err := m.deliver(s, shown); err != nil {
		s.abort()
		m.logRejection(conn, err)
	}
}

// deliver hands an incoming stream to its listener. It registers the stream, and then checks again
// that the peer is allowed to open it. It tells the peer that the stream was accepted, and queues
// the stream for Accept.
func (m *Mux) deliver(s *Stream, shown *tls.Certificate) error {
	ctx, cancel := context.WithTimeout(m.ctx, admissionFactor*m.cfg.HandshakeTimeout)
	defer cancel()
	queue := m.raft
	switch s.proto {
	case protoPeer:
		queue = m.peers
	case protoClients:
		queue = m.forwarding
	case protoJoin:
		queue = m.joiners
	}
	from := addrOf(s)
	if s.proto == protoJoin {
		// Join streams have a limited lifetime, so that non-members cannot hold all slots forever.
		// A node that needs longer to join dials again.
		var ok bool
		s.slot, ok = m.joining.Take(from, func() {
			m.limited.Add(from)
			_ = s.NetConn().Close()
		})
		if !ok {
			m.limited.Add(from)
			return errTooManyJoiners
		}
		s.expire = time.AfterFunc(m.cfg.JoinerLifetime, s.abort)
	} else {
		m.members.Add(from)
		m.lastIP.LoadOrStore(s.peer.ID, from) // an address that this node has dialed is more reliable
	}
	if err := m.streams.add(s); err != nil {
		return err
	}
	if again, err := m.admit(s.ConnectionState()); err != nil || again.ID != s.peer.ID {
		return fmt.Errorf("removed while it connected: %w", ErrNotMember)
	}
	first, err := m.buildAdmission(ctx, s, shown)
	if err != nil {
		return err
	}
	if s.proto != protoJoin {
		// Evict only after the seal has signed. Otherwise, dials that fail during a seal outage
		// would close working streams.
		for _, old := range m.streams.accept(s, maxStreams(s.peer, s.proto)) {
			m.limited.Add(from)
			old.abort()
		}
	}
	_ = s.SetWriteDeadline(time.Now().Add(m.cfg.HandshakeTimeout))
	if _, err := s.Write(first); err != nil {
		return err
	}
	_ = s.SetWriteDeadline(time.Time{})
	return queue.offer(s)
}

// maxStreams returns how many incoming streams of one protocol a member can keep open. A member
// needs one stream for each gRPC protocol, and about ten for Raft. The rest allows for streams that
// the member has closed without this node noticing.
func maxStreams(p Peer, proto string) int {
	switch {
	case isUntrusted(p):
		return 1
	case proto == protoRaft:
		return 32
	}
	return 4
}

// isUntrusted reports whether a member is unapproved or quarantined, and so may be compromised.
func isUntrusted(p Peer) bool { return !p.Raft && !p.Clients }

// admit decides whether the remote node may open the requested type of stream. Any node with a key
// may open a join stream. All other types are restricted to members.
func (m *Mux) admit(state tls.ConnectionState) (Peer, error) {
	key, err := peerKey(state)
	if err != nil {
		return Peer{}, err
	}
	switch state.NegotiatedProtocol {
	case protoRaft, protoPeer, protoClients:
		peer, ok := m.cfg.Directory.ByKey(key)
		if !ok || peer.ID == "" {
			return Peer{}, fmt.Errorf("key %s: %w", shortFingerprint(key), ErrNotMember)
		}
		// Only voters may open a Raft stream. With such a stream, a non-voter could depose the
		// leader and append log entries.
		if state.NegotiatedProtocol == protoRaft && !peer.Raft {
			return Peer{}, fmt.Errorf("%s, key %s: %w", peer.ID, shortFingerprint(key), ErrNoRaft)
		}
		if state.NegotiatedProtocol == protoClients && !peer.Clients {
			return Peer{}, fmt.Errorf("%s, key %s: %w", peer.ID, shortFingerprint(key), ErrNoClients)
		}
		peer.Key = key
		return peer, nil
	case protoJoin:
		return Peer{Key: key}, nil
	default:
		return Peer{}, ErrProtocol
	}
}

func (m *Mux) logRejection(conn net.Conn, err error) {
	if m.ctx.Err() != nil || !m.rejections.Allow() {
		return
	}
	// Truncate the error, because a TLS error can quote unauthenticated input.
	m.log.Warn("rejected a stream", "remote", conn.RemoteAddr().String(), "error", fmt.Sprintf("%.300s", err))
}
