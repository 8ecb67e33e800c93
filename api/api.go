// Package api assembles the client API of a node: New builds the services in api/service, and
// registers them with the server in api/server.
//
// DESIGN.md describes how a call is processed, and how to add an RPC.
package api

import (
	"cmp"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/server"
	"github.com/hizo/hizo/api/service/audit"
	authservice "github.com/hizo/hizo/api/service/auth"
	"github.com/hizo/hizo/api/service/backup"
	"github.com/hizo/hizo/api/service/cluster"
	"github.com/hizo/hizo/api/service/health"
	"github.com/hizo/hizo/api/service/identity"
	"github.com/hizo/hizo/api/service/idtoken"
	"github.com/hizo/hizo/api/service/issuer"
	"github.com/hizo/hizo/api/service/key"
	leaseservice "github.com/hizo/hizo/api/service/lease"
	"github.com/hizo/hizo/api/service/overview"
	"github.com/hizo/hizo/api/service/passkey"
	"github.com/hizo/hizo/api/service/pipeline"
	"github.com/hizo/hizo/api/service/policy"
	"github.com/hizo/hizo/api/service/rotation"
	"github.com/hizo/hizo/api/service/secret"
	sinkservice "github.com/hizo/hizo/api/service/sink"
	"github.com/hizo/hizo/api/service/sso"
	"github.com/hizo/hizo/api/service/upstream"
	"github.com/hizo/hizo/api/service/vault"
	"github.com/hizo/hizo/api/service/watch"
	core "github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/sink"
)

// Node is the subset of the *cluster.Node methods that the API uses.
type Node interface {
	server.Node
	cluster.Node
	ReportServices(check func() *core.Services)
	health.Node
}

// Limits bound request sizes, request rates and the resources that clients may hold. Zero values
// select the defaults.
type Limits = request.Limits

// WebConfig enables the web UI.
type WebConfig = server.WebConfig

// Config configures the API of a node. Only Node is required.
type Config struct {
	Node           Node
	BootstrapToken string // token that authorizes the Init RPC; if empty, this node rejects that RPC
	Development    bool   // if true, the Init RPC creates a cluster in development mode
	Limits         Limits
	Leases         *lease.Engine    // nil disables leases (dynamic credentials)
	Rotations      rotation.Engine  // nil disables secret rotation
	Backups        backup.Scheduler // nil if no backup destination is configured
	Sinks          *sink.Engine     // exports the audit log to external systems; nil disables the export
	Passwords      auth.Params      // password hashing cost; defaults to auth.DefaultParams
	Clock          func() time.Time // defaults to time.Now
	Logger         *slog.Logger     // nil disables logging
	Tracer         gate.Tracer      // nil disables tracing
	Version        string

	// Vault builds the HTTP handler for the HashiCorp Vault compatibility API. A nil function
	// disables that API.
	Vault func(grpc.ClientConnInterface) http.Handler

	Web *WebConfig // nil disables the web UI

	Metrics prometheus.Registerer // nil disables metrics
}

// services summarizes which services this node is configured to run, and the state of its web
// certificate. The summary is part of the node's health report.
func (c *Config) services() *core.Services {
	s := &core.Services{Backups: c.Backups != nil, Web: c.Web != nil, Version: c.Version}
	if c.Web == nil || c.Web.Certificate == nil {
		s.WebServing = s.Web
		return s
	}
	cert, err := c.Web.Certificate()
	s.WebServing, s.WebReloadFailed = err == nil, c.Web.ReloadFailed != nil && c.Web.ReloadFailed()
	if err == nil && cert.Leaf != nil {
		now := time.Now() // browsers check the dates, so the node's configured clock does not matter
		s.WebServing = !now.Before(cert.Leaf.NotBefore) && now.Before(cert.Leaf.NotAfter)
		s.WebExpires = cert.Leaf.NotAfter.Unix()
	}
	return s
}

// Server is an API server with all services registered.
type Server struct {
	*server.Server
	audit *audit.Service
	watch *watch.Service
}

// concurrentHashes is the maximum number of concurrent password hash computations (argon2id).
const concurrentHashes = 2

// New builds the services and their server. It fails if the parameters for password hashing are out
// of range. The caller must call Shutdown, even if the server is never started.
func New(c Config) (*Server, error) {
	hasher, err := auth.NewHasher(cmp.Or(c.Passwords, auth.DefaultParams), concurrentHashes)
	if err != nil {
		return nil, err
	}
	s := &Server{}
	s.Server = server.New(server.Config{
		Node: c.Node, Limits: c.Limits, Clock: c.Clock, Logger: c.Logger, Tracer: c.Tracer, Vault: c.Vault, Web: c.Web,
		Metrics: c.Metrics,
		Register: func(r grpc.ServiceRegistrar, env server.Environment) {
			s.register(r, env, &c, &account.Passwords{Hasher: hasher})
		},
	})
	return s, nil
}

func (s *Server) register(r grpc.ServiceRegistrar, env server.Environment, c *Config, passwords *account.Passwords) {
	ctx, g, limits, log, node := env.Context, env.Gate, env.Limits, env.Logger, c.Node
	sinks := cmp.Or(c.Sinks, sink.New(sink.Config{}))
	probes := request.NewSlots(limits.Probes, max(1, limits.Probes/4), "too many tests of other servers are running")
	redirectURL := ""
	if c.Web != nil {
		redirectURL = c.Web.Origin + "/sso/callback"
	}
	singleSignOn := sso.New(sso.Config{
		Gate: g, Limits: limits, Probes: probes, Federation: env.Federation,
		KnownNetworks: env.KnownNetworks, Clock: env.Clock, RedirectURL: redirectURL,
	})
	node.ReportServices(c.services)
	s.audit = audit.New(audit.Config{Gate: g, Limits: limits, Logger: log, Context: ctx, Sinks: sinks})
	s.watch = watch.New(watch.Config{Gate: g, Limits: limits, Logger: log, Context: ctx, Node: node})
	s.audit.RegisterMetrics(c.Metrics)
	s.watch.RegisterMetrics(c.Metrics)
	env.Go(func() { s.watch.Run(ctx) })

	hizov1.RegisterAuditServiceServer(r, s.audit)
	hizov1.RegisterAuthServiceServer(r, authservice.New(authservice.Config{
		Gate: g, Passwords: passwords, Federation: env.Federation,
		KnownNetworks: env.KnownNetworks, PasswordBudget: env.PasswordBudget,
	}))
	hizov1.RegisterBackupServiceServer(r, backup.New(backup.Config{
		Gate: g, Limits: limits, Probes: probes, Scheduler: c.Backups,
	}))
	hizov1.RegisterClusterServiceServer(r, cluster.New(cluster.Config{
		Gate: g, Limits: limits, Logger: log, Node: node,
		BootstrapToken: c.BootstrapToken, Development: c.Development, Version: c.Version,
	}))
	grpc_health_v1.RegisterHealthServer(r, health.New(health.Config{Node: node, Context: ctx}))
	hizov1.RegisterIdentityServiceServer(r, identity.New(identity.Config{
		Gate: g, Limits: limits, Passwords: passwords, CA: node.Keys(),
	}))
	hizov1.RegisterIDTokenServiceServer(r, idtoken.New(idtoken.Config{Gate: g, Limits: limits}))
	hizov1.RegisterIssuerServiceServer(r, issuer.New(issuer.Config{
		Gate: g, Limits: limits, Federation: env.Federation,
	}))
	hizov1.RegisterKeyServiceServer(r, key.New(key.Config{Gate: g, Limits: limits, Keys: node.Keys()}))
	hizov1.RegisterLeaseServiceServer(r, leaseservice.New(leaseservice.Config{
		Gate: g, Limits: limits, Logger: log, Leader: node, Engine: c.Leases, Probes: probes,
	}))
	status := overview.New(overview.Config{
		Gate: g, Logger: log, Node: node, Sinks: sinks, Backups: c.Backups, Federation: env.Federation,
		Rotations: c.Rotations, ProbeSSO: singleSignOn.Probe,
	})
	env.Go(func() { status.Run(ctx) })
	hizov1.RegisterOverviewServiceServer(r, status)
	hizov1.RegisterPasskeyServiceServer(r, passkey.New(passkey.Config{Gate: g}))
	hizov1.RegisterPipelineServiceServer(r, pipeline.New(pipeline.Config{Gate: g, Limits: limits, CA: node.Keys()}))
	hizov1.RegisterPolicyServiceServer(r, policy.New(policy.Config{Gate: g, Limits: limits}))
	hizov1.RegisterRotationServiceServer(r, rotation.New(rotation.Config{
		Gate: g, Limits: limits, Probes: probes, Context: ctx, Leader: node, Engine: c.Rotations,
	}))
	hizov1.RegisterSecretServiceServer(r, secret.New(secret.Config{
		Gate: g, Limits: limits, Federation: env.Federation,
	}))
	hizov1.RegisterSinkServiceServer(r, sinkservice.New(sinkservice.Config{Gate: g, Engine: sinks, Probes: probes}))
	hizov1.RegisterSSOServiceServer(r, singleSignOn)
	hizov1.RegisterUpstreamServiceServer(r, upstream.New(upstream.Config{
		Gate: g, Limits: limits, Context: ctx, Node: node,
	}))
	hizov1.RegisterVaultServiceServer(r, vault.New(vault.Config{
		Gate: g, Limits: limits, Rotations: c.Rotations, Leases: c.Leases,
	}))
	hizov1.RegisterWatchServiceServer(r, s.watch)
}
