// Package api serves the clients of a cluster: logins, secrets, identities, policies, the audit log, and the cluster itself.
//
// DESIGN.md tells how a call goes through, and what to touch to add one.
package api

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/transport/limit"
)

// Node is what the API needs of its node; *cluster.Node is one. No service has all of it. Only the gate writes to the log.
type Node interface {
	gate.Node
	Init(ctx context.Context, req cluster.InitRequest) (cluster.InitResult, error)
	TransferLeadership(ctx context.Context, to string) error
	KeepLeadership()
	LeaderChanged() <-chan struct{}
	Keys() *cluster.Custody
	Roster() *cluster.Roster
	Status() cluster.Status
}

// Config of a Server.
type Config struct {
	Node           Node
	BootstrapToken string // of an uninitialised node; empty: it can't be initialised here
	Development    bool   // hizod dev: Init marks the cluster
	Limits         Limits
	Leases         *lease.Engine    // nil: there are no leases
	Rotations      Rotations        // nil: no schedule can be set
	Backups        Backups          // nil: there is no place for backups
	Sinks          *sink.Engine     // nil: no kind of sink is known
	Passwords      auth.Params      // zero: auth.DefaultParams
	Clock          func() time.Time // nil: time.Now
	Logger         *slog.Logger
	Tracer         gate.Tracer // nil: nobody follows calls
	Version        string

	// Vault makes the handler of all paths that begin with /v1/; nil: Vault's API is off. The handler gets requests that were
	// admitted, with their bodies in memory. The connection calls this node's methods, and needs the context of such a request.
	// A call has the outgoing metadata, and the request's token unless the metadata has another one.
	// Reading the large body of a stranger fails with the status error to answer.
	Vault func(grpc.ClientConnInterface) http.Handler

	Web *WebConfig // nil: the web page is off
}

// Server serves the API of one node.
type Server struct {
	node            Node
	limits          Limits
	log             *slog.Logger
	gate            *gate.Gate
	federation      *federation.Federation
	health          *healthService
	audit           *auditService
	watch           *watchService
	waits           places // one for each call that waits for a leader
	meters          *meters
	knownNetworks   *limit.Regulars
	unauthenticated unauthenticatedLimits
	grpc            *grpc.Server

	// for HTTP; they do not change after NewServer
	http          *httpServer
	rpcs          map[string]*rpc  // by full method
	routes        map[string]route // by path
	vault         http.Handler     // nil: off
	web           *webPort         // nil: off
	connectErrors *connect.ErrorWriter

	// bytes of messages that are being received, of clients with a login and of strangers
	incoming, unauthenticatedIncoming *limit.Pool
	// the same for answers that their clients do not read
	unread, unauthenticatedUnread *limit.Pool

	// slots of open streams, and of requests to the web UI, any of which may be a stream
	streams, webRequests *limit.Pool

	ctx  context.Context // ends open streams and background work
	stop context.CancelFunc
	wg   sync.WaitGroup

	localStreams sync.WaitGroup // services that stream to an HTTP handler; they end with its request
}

// NewServer makes a Server. Shutdown ends it, whether or not it has served.
func NewServer(c Config) (*Server, error) {
	c.Limits = c.Limits.withDefaults()
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Passwords == (auth.Params{}) {
		c.Passwords = auth.DefaultParams
	}
	hasher, err := auth.NewHasher(c.Passwords, c.Limits.Hashing)
	if err != nil {
		return nil, err
	}
	log := c.Logger.With("component", "api")
	s := &Server{
		node: c.Node, limits: c.Limits, log: log, federation: federation.New(log),
		waits: make(places, c.Limits.Waits), meters: newMeters(),
		knownNetworks: limit.NewRegulars(nil),
		incoming:      limit.NewPool(c.Limits.Incoming, c.Limits.Incoming/4), unauthenticatedIncoming: limit.NewPool(c.Limits.Incoming/8, c.Limits.Incoming/32),
		unread: limit.NewPool(c.Limits.Incoming, c.Limits.Incoming), unauthenticatedUnread: limit.NewPool(c.Limits.Incoming/8, c.Limits.Incoming/8),
		streams:     limit.NewPool(c.Limits.OpenStreams, c.Limits.OpenStreams/4),
		webRequests: limit.NewPool(c.Limits.WebRequests, c.Limits.WebRequests/2),
	}
	s.unauthenticated = newUnauthenticatedLimits(&s.limits, s.knownNetworks)
	s.gate = gate.New(gate.Config{
		Node: c.Node, Federation: s.federation, Clock: c.Clock, Logger: log, Tracer: c.Tracer, Regulars: s.knownNetworks, Vouched: s.tokenAccepted,
		Limits: gate.Limits{Principal: c.Limits.Principal, Self: c.Limits.Self, Denials: c.Limits.Denials, Anonymous: c.Limits.Anonymous},
	})
	s.ctx, s.stop = context.WithCancel(context.Background())
	port := newSharedPort(s.tls())
	s.grpc, s.http = grpc.NewServer(s.options(port)...), newHTTPServer(&s.limits, s.serveHTTP)
	s.rpcs, s.connectErrors = make(map[string]*rpc), connect.NewErrorWriter()
	s.routes = map[string]route{
		"/openapi.json": {serve: s.serveOpenAPI},
		"/watch/events": {serve: s.serveEvents, method: hizov1.WatchService_Watch_FullMethodName},
		"/watch/poll":   {serve: s.servePoll, method: hizov1.WatchService_Watch_FullMethodName},
	}
	s.register(reading{Server: s.grpc, s: s}, &c, &passwords{hasher: hasher})
	s.meters.register(s.grpc.GetServiceInfo())
	if c.Vault != nil {
		s.vault = c.Vault(localConn{s})
	}
	if c.Web != nil {
		s.web = s.newWebPort(c.Web)
		go func() { _ = s.web.Serve(s.web.port) }() // until Shutdown
	}
	go func() { _ = s.http.Serve(port) }() // until Shutdown
	s.wg.Go(func() { s.gate.Run(s.ctx) })
	s.wg.Go(func() { s.watch.run(s.ctx) })
	return s, nil
}

// register makes the services. Each of them has only the parts of the node that it uses.
func (s *Server) register(r reading, c *Config, p *passwords) {
	g, node, limits := s.gate, c.Node, &s.limits
	s.health = &healthService{node: node, ctx: s.ctx}
	sinks := cmp.Or(c.Sinks, sink.New(sink.Config{}))
	s.audit = &auditService{gate: g, sinks: sinks, limits: limits, log: s.log, ctx: s.ctx, open: make(places, limits.Tails)}
	s.watch = newWatchService(s.ctx, g, node, limits, s.log)
	hizov1.RegisterAuthServiceServer(r, &authService{gate: g, passwords: p, regulars: s.knownNetworks, guesses: s.unauthenticated.passwords, federation: s.federation})
	hizov1.RegisterPasskeyServiceServer(r, &passkeyService{gate: g})
	hizov1.RegisterVaultServiceServer(r, &vaultService{gate: g, limits: limits})
	hizov1.RegisterSecretServiceServer(r, &secretService{gate: g, limits: limits, versions: newReservations()})
	hizov1.RegisterIdentityServiceServer(r, &identityService{gate: g, limits: limits, passwords: p, certificates: node.Keys()})
	hizov1.RegisterIDTokenServiceServer(r, &idtokenService{gate: g, limits: limits})
	hizov1.RegisterPolicyServiceServer(r, &policyService{gate: g, limits: limits})
	hizov1.RegisterKeyServiceServer(r, &keyService{gate: g, limits: limits, keys: node.Keys()})
	hizov1.RegisterOverviewServiceServer(r, &overviewService{gate: g, node: node, log: s.log})
	hizov1.RegisterPipelineServiceServer(r, &pipelineService{gate: g, limits: limits, ca: node.Keys()})
	hizov1.RegisterAuditServiceServer(r, s.audit)
	hizov1.RegisterRotationServiceServer(r, &rotationService{gate: g, node: node, limits: limits, engine: c.Rotations, ctx: s.ctx, follows: make(places, maxFollows)})
	hizov1.RegisterClusterServiceServer(r, &clusterService{
		gate: g, node: node, limits: limits, log: s.log, lines: limit.LogLines(),
		bootstrapToken: c.BootstrapToken, development: c.Development, version: c.Version,
	})
	hizov1.RegisterLeaseServiceServer(r, newLeaseService(g, node, limits, s.log, c.Leases))
	hizov1.RegisterUpstreamServiceServer(r, &upstreamService{gate: g, limits: limits, node: node, ctx: s.ctx})
	hizov1.RegisterWatchServiceServer(r, s.watch)
	hizov1.RegisterIssuerServiceServer(r, &issuerService{gate: g, limits: limits, federation: s.federation})
	hizov1.RegisterSSOServiceServer(r, newSSOService(s, c))
	hizov1.RegisterSinkServiceServer(r, &sinkService{gate: g, engine: sinks})
	hizov1.RegisterBackupServiceServer(r, &backupService{gate: g, limits: limits, backups: c.Backups})
	grpc_health_v1.RegisterHealthServer(r, s.health)
	reflection.Register(r)
}

// Serve serves clients on listener until Shutdown. It may be called for several listeners. Their clients share the limits.
func (s *Server) Serve(listener net.Listener) error {
	if err := s.grpc.Serve(s.bounded(listener)); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// bounded applies the limits for connections.
func (s *Server) bounded(listener net.Listener) clientListener {
	listener = s.unauthenticated.cpu.Listener(listener, func(addr netip.Addr) { s.gate.CountRefused(addr, "", gate.TooMuchWork) })
	bounded := s.unauthenticated.connections.Listener(listener, func(addr netip.Addr) {
		s.gate.CountRefused(addr, "", gate.TooManyConnections)
	})
	return clientListener{bounded, s}
}

// Shutdown ends open streams, records what was counted, and lets calls finish until ctx ends.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop() // ends the streams that GracefulStop would wait for
	s.wg.Wait()
	s.federation.Close()
	done := make(chan struct{})
	go func() {
		defer close(done)
		var both sync.WaitGroup
		both.Go(func() { s.http.stop(ctx) })
		if s.web != nil {
			both.Go(func() { s.web.stop(ctx) })
		}
		s.grpc.GracefulStop()
		both.Wait()
		s.localStreams.Wait()
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		s.grpc.Stop()
		<-done
		return ctx.Err()
	}
}
