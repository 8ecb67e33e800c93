// Package server serves the API over gRPC and HTTP. It has the listeners, TLS, admission control
// (limits on connections, concurrent calls, memory and CPU time), the interceptors, and the mapping
// of HTTP requests to RPCs. Request rates are limited in api/ratelimit.
//
// The package does not depend on any service. Config.Register adds the services.
package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc"

	"google.golang.org/grpc/reflection"

	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/overload"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/transport/limit"
)

// Node is the part of *cluster.Node that the server and its gate use.
type Node interface {
	gate.Node
	LeaderChanged() <-chan struct{}
	Keys() cluster.KeyManager
}

// Config configures a Server.
type Config struct {
	Node   Node
	Limits request.Limits
	Clock  func() time.Time // defaults to time.Now
	Logger *slog.Logger
	Tracer gate.Tracer // nil disables tracing

	// Register registers the services, whose methods are then served over both gRPC and HTTP. New
	// calls Register once.
	Register func(grpc.ServiceRegistrar, Environment)

	// Vault, if not nil, enables the Vault-compatible API. It returns the handler for the paths
	// under /v1/. Requests reach the handler after admission control, with their bodies in memory.
	// If reading a body fails with a gRPC status error, the handler should return that error to the
	// client.
	//
	// Vault's argument is an in-process connection to this node's gRPC methods. Each call on that
	// connection must use the context of the current HTTP request. The gRPC method sees the
	// context's outgoing metadata. If that metadata has no token, the HTTP request's token is used.
	Vault func(grpc.ClientConnInterface) http.Handler

	Web *WebConfig // nil disables the web UI

	Metrics prometheus.Registerer // nil disables metrics
}

// Environment is what the services share with the server.
type Environment struct {
	Context        context.Context // canceled when Shutdown begins
	Go             func(func())    // starts background work that Shutdown waits for
	Gate           *gate.Gate
	Limits         *request.Limits // limits with the defaults applied
	Logger         *slog.Logger
	Clock          func() time.Time
	Federation     *federation.Federation
	KnownNetworks  *limit.KnownNetworks // networks with a recent login
	PasswordBudget *limit.Budget        // CPU budget for failed logins from networks without a recent login
}

// Server serves the API of one node.
type Server struct {
	node            Node
	limits          request.Limits
	log             *slog.Logger
	gate            *gate.Gate
	federation      *federation.Federation
	waits           chan struct{} // limits the number of calls that wait for a leader
	metrics         *metrics
	knownNetworks   *limit.KnownNetworks
	unauthenticated unauthenticatedLimits
	resumed         *limit.Pacer // paces the calls that have waited for a leader
	queues          connQueues
	shedder         *overload.Shedder
	serverWaits     request.Slots // see request.WaitForServer
	grpc            *grpc.Server

	// The following fields serve HTTP, and are read-only after New.
	http          *httpServer
	rpcs          map[string]*rpc  // methods by full name
	routes        map[string]route // keyed by URL path
	vault         http.Handler     // nil if disabled
	web           *webPort         // nil if disabled
	connectErrors *connect.ErrorWriter

	// Memory limits for requests that are being received. Authenticated and unauthenticated clients
	// have separate pools.
	incoming, unauthenticatedIncoming *limit.Pool
	// Memory limits for responses that clients have not read yet. Authenticated and unauthenticated
	// clients have separate pools.
	unread, unauthenticatedUnread *limit.Pool

	// Limits on the number of open streams and of concurrent web UI requests.
	streams, webRequests *limit.Pool
	openStreams          sync.Map // *admission to the stream's context; see checkStreamTokens

	ctx  context.Context // canceled by Shutdown to end open streams and background work
	stop context.CancelFunc
	wg   sync.WaitGroup

	// localStreams tracks the goroutines that stream a service's responses to an HTTP handler. Each
	// goroutine exits when its HTTP request ends.
	localStreams sync.WaitGroup
}

// New returns a server. Call Shutdown to release it, even if it never served.
func New(c Config) *Server {
	c.Limits = c.Limits.WithDefaults()
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	log := c.Logger.With("component", "api")
	s := &Server{
		node: c.Node, limits: c.Limits, log: log, federation: federation.New(log),
		waits:                   make(chan struct{}, c.Limits.Waits),
		knownNetworks:           limit.NewKnownNetworks(nil),
		incoming:                limit.NewPool(c.Limits.Incoming, c.Limits.Incoming/4),
		unauthenticatedIncoming: limit.NewPool(c.Limits.Incoming/8, c.Limits.Incoming/32),
		unread:                  limit.NewPool(c.Limits.Incoming, c.Limits.Incoming),
		unauthenticatedUnread:   limit.NewPool(c.Limits.Incoming/8, c.Limits.Incoming/8),
		streams:                 limit.NewPool(c.Limits.OpenStreams, c.Limits.OpenStreams/4),
		webRequests:             limit.NewPool(c.Limits.WebRequests, c.Limits.WebRequests/2),
	}
	s.unauthenticated = newUnauthenticatedLimits(&s.limits, s.knownNetworks)
	s.resumed, s.shedder = limit.NewPacer(), overload.NewShedder()
	s.serverWaits = request.NewSlots(s.limits.ServerWaits, max(1, s.limits.ServerWaits/4),
		"too many calls are waiting for other servers")
	s.queues = newConnQueues(&s.limits, s.knownNetworks)
	promauto.With(c.Metrics).NewCounterFunc(prometheus.CounterOpts{
		Name: "hizo_issuer_fetch_failures_total", Help: "Failed fetches of the public keys of identity providers.",
	}, func() float64 { return float64(s.federation.FetchFailures()) })
	s.gate = gate.New(gate.Config{
		Node: c.Node, Federation: s.federation, Clock: c.Clock, Logger: log, Tracer: c.Tracer, Metrics: c.Metrics,
		KnownNetworks: s.knownNetworks, OnAuthenticated: s.tokenAccepted,
		RateLimits: c.Limits.Rates,
	})
	s.ctx, s.stop = context.WithCancel(context.Background())
	port := newSharedPort(s.tlsConfig())
	s.grpc, s.http = grpc.NewServer(s.grpcOptions(port)...), newHTTPServer(&s.limits, s.serveHTTP)
	s.rpcs, s.connectErrors = make(map[string]*rpc), connect.NewErrorWriter()
	s.routes = map[string]route{
		"/openapi.json": {serve: s.serveOpenAPI},
		"/watch/events": {serve: s.serveEvents, method: hizov1.WatchService_Watch_FullMethodName},
		"/watch/poll":   {serve: s.servePoll, method: hizov1.WatchService_Watch_FullMethodName},
	}
	r := registrar{Server: s.grpc, s: s}
	c.Register(r, Environment{
		Context: s.ctx, Go: s.wg.Go, Gate: s.gate, Limits: &s.limits, Logger: log, Clock: c.Clock,
		Federation: s.federation, KnownNetworks: s.knownNetworks, PasswordBudget: s.unauthenticated.passwords,
	})
	reflection.Register(r)
	s.metrics = newMetrics(c.Metrics, s.grpc.GetServiceInfo(), s.unauthenticated.connections.Used, s.queues.length)
	if c.Vault != nil {
		s.vault = c.Vault(localConn{s})
	}
	if c.Web != nil {
		s.web = s.newWebPort(c.Web)
		go func() { _ = s.web.Serve(s.web.port) }() // runs until Shutdown
	}
	go func() { _ = s.http.Serve(port) }() // runs until Shutdown
	s.wg.Go(func() { s.gate.Run(s.ctx) })
	s.wg.Go(s.checkStreamTokens)
	return s
}

// Serve serves clients on listener until Shutdown. It may be called for several listeners, which
// then share the same limits.
func (s *Server) Serve(listener net.Listener) error {
	if err := s.grpc.Serve(s.newQueuedListener(s.chargeListener(listener))); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// chargeListener wraps a listener so that each new connection counts against the CPU budget of the
// client's network. Networks with a recent login are exempt.
func (s *Server) chargeListener(listener net.Listener) net.Listener {
	return s.unauthenticated.cpu.Listener(listener, func(addr netip.Addr) {
		s.gate.CountRejected(addr, "", gate.CPUBudgetExceeded)
	})
}

// Shutdown cancels open streams, writes the pending counts of rejected calls to the audit log, and
// lets calls finish until ctx is done.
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
