// Package observe serves a node's monitoring endpoints: /healthz and /readyz for probes, and
// /metrics for Prometheus. It also exports traces to an OpenTelemetry collector.
//
// Each package declares its metrics in its own metrics.go, and registers them with the registry in
// its Config. This package adds the gauges that are derived from a node's status and state.
//
// The listener serves plain HTTP without authentication. Responses therefore contain no names
// except those of nodes: no vault, path, principal or client address.
package observe

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/api/internal/lag"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Node is the observed node. *cluster.Node implements it.
type Node interface {
	Status() cluster.Status
	Stalled() error
	LeaderPosition(ctx context.Context) (uint64, error)
	Store() *fsm.Store
}

// maxConnections keeps clients of this port from exhausting the node's file descriptors.
const maxConnections = 128

// Config configures a Server.
type Config struct {
	Listen  string
	Node    string
	Version string
	Logger  *slog.Logger
	Clock   func() time.Time // defaults to time.Now
	// DroppedLines returns the number of log lines that the process has dropped. It may be nil.
	DroppedLines func() uint64
}

// Server serves probes and metrics. It starts before the node, so that a liveness probe does not
// kill a node that is still replaying a long log.
type Server struct {
	cfg  Config
	log  *slog.Logger
	http *http.Server
	addr net.Addr
	lag  *lag.Tracker

	counts countCache

	node     atomic.Pointer[attached]
	stopping atomic.Bool

	ctx     context.Context // canceled before the node closes
	cancel  context.CancelFunc
	pollers sync.WaitGroup
	serving sync.WaitGroup
}

// attached is the node that was passed to Attach, with its metrics.
type attached struct {
	Node
	metrics prometheus.Gatherer // may be nil
}

// Applied returns the node's applied index.
func (a *attached) Applied() uint64 { return a.Store().Position().Index }

// Listen opens the listener and starts serving. It returns the error of net.Listen.
func Listen(cfg Config) (*Server, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.DroppedLines == nil {
		cfg.DroppedLines = func() uint64 { return 0 }
	}
	l, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("observe.listen: %w", err)
	}
	l = limit.NewPublicSlots(maxConnections).Listener(l, func(netip.Addr) {})
	s := &Server{cfg: cfg, log: cfg.Logger.With("component", "observe"), addr: l.Addr(), lag: lag.NewTracker(cfg.Clock)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /readyz", s.readyz)
	budget := limit.NewBudget(time.Second, limit.NewKnownNetworks(nil))
	mux.Handle("GET /metrics", throttle(budget, costScrape, s.handler()))
	s.http = &http.Server{
		Handler: throttle(budget, limit.CostCall, mux), DisableGeneralOptionsHandler: true,
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 5 * time.Second, WriteTimeout: 30 * time.Second,
		IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10, ErrorLog: slog.NewLogLogger(s.log.Handler(),
			slog.LevelDebug),
	}
	s.serving.Go(func() {
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			s.log.Error("the observe listener failed", "error", err)
		}
	})
	return s, nil
}

// Addr returns the address of the listener.
func (s *Server) Addr() string { return s.addr.String() }

// Attach starts observing a node that has finished starting. Call it once. If `metrics` is not nil,
// /metrics includes its metrics until Stopping is called.
func (s *Server) Attach(node Node, metrics prometheus.Gatherer) {
	a := &attached{node, metrics}
	s.node.Store(a)
	s.pollers.Go(func() { s.lag.Run(s.ctx, a) })
}

// Stopping makes /readyz fail from now on, and stops reading from the node. Call it before the node
// closes.
func (s *Server) Stopping() {
	s.stopping.Store(true)
	s.cancel()
	s.pollers.Wait()
}

// Close closes the listener.
func (s *Server) Close() error {
	s.Stopping()
	err := s.http.Close()
	s.serving.Wait()
	return err
}
