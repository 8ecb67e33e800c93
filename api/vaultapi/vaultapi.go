// Package vaultapi serves HashiCorp Vault's HTTP API by translating each request into calls to
// Hizo's gRPC services. It is stateless, and leaves authorization, auditing and limits to those
// services. docs/reference/vault-api.md lists the paths.
//
// The package never responds with a 5xx to a write that may have taken effect. Vault clients retry
// after any 5xx and send no request ID, so the write could be applied twice.
package vaultapi

import (
	"context"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/kv"
	"github.com/hizo/hizo/api/vaultapi/login"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// Options configures the Vault-compatible API.
type Options struct {
	// JWTMounts are additional mount names for auth/jwt, such as "gitlab" for auth/gitlab/login.
	JWTMounts []string
	// Redirect reports whether a follower should redirect requests that arrive on the local address
	// `at`. A redirect is a 307 to the leader, and replaces the usual 503. Use it for ports that do
	// not forward connections to the leader. If Redirect is nil, followers never redirect.
	Redirect func(at net.Addr) bool
}

// New returns the handler for the paths below /v1/. The handler passes each HTTP request's context
// to its RPCs. conn must use that context to make each RPC on behalf of the HTTP client. The caller
// must limit the size and the read time of request bodies.
func (o Options) New(conn grpc.ClientConnInterface) http.Handler {
	auth := hizov1.NewAuthServiceClient(conn)
	return &handler{
		login: login.Handler{Auth: auth, JWTMounts: o.JWTMounts}, redirect: o.Redirect,
		auth: auth, kv: kv.Handler{Secrets: hizov1.NewSecretServiceClient(conn)},
		vaults: hizov1.NewVaultServiceClient(conn), cluster: hizov1.NewClusterServiceClient(conn),
		policies: hizov1.NewPolicyServiceClient(conn), health: grpc_health_v1.NewHealthClient(conn),
	}
}

type handler struct {
	login    login.Handler
	redirect func(at net.Addr) bool
	auth     hizov1.AuthServiceClient
	kv       kv.Handler
	vaults   hizov1.VaultServiceClient
	cluster  hizov1.ClusterServiceClient
	policies hizov1.PolicyServiceClient
	health   grpc_health_v1.HealthClient
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	parsed, err := wire.Parse(r)
	if err == nil {
		err = h.serve(r.Context(), w, parsed)
	}
	if err == nil {
		return
	}
	vaultErr := wire.ErrorOf(err)
	if vaultErr.Status == http.StatusServiceUnavailable || vaultErr.Status == http.StatusConflict {
		// Make the client reconnect, because only new connections are forwarded to the current
		// leader.
		w.Header().Set("Connection", "close")
	}
	if leader := wire.InfoOf(err).GetMetadata()[hizov1.InfoLeaderAddr]; leader != "" && h.redirect != nil &&
		h.redirect(localAddr(r.Context())) {
		w.Header().Set("Location", "https://"+leader+r.URL.RequestURI())
		vaultErr.Status = http.StatusTemporaryRedirect
	}
	wire.WriteError(w, vaultErr)
}

// localAddr returns the local address at which a request arrived.
func localAddr(ctx context.Context) net.Addr { return ctx.Value(http.LocalAddrContextKey).(net.Addr) }

// sysRoutes maps a method and a path below sys/ to the function that serves them.
var sysRoutes = map[string]func(*handler, context.Context, http.ResponseWriter, wire.Request) error{
	"GET sys/mounts": (*handler).mounts, "POST sys/capabilities-self": (*handler).capabilities,
}

// serve writes the response, or returns an error. New routes must be added to sysRoutes,
// package login or package kv, because the team isolation test reads the list of routes from there.
func (h *handler) serve(ctx context.Context, w http.ResponseWriter, r wire.Request) error {
	part := h.kv.Serve
	switch serve := sysRoutes[r.Verb+" "+r.Path]; {
	case r.IsStatus():
		return h.status(ctx, w, r)
	case serve != nil:
		return serve(h, ctx, w, r)
	case r.Verb == http.MethodGet && strings.HasPrefix(r.Path, wire.MountsPath):
		part = h.mountLookup
	case strings.HasPrefix(r.Path, "sys/wrapping/"):
		return wire.Invalid("wrapping token is not valid or does not exist: Hizo does not wrap responses")
	case strings.HasPrefix(r.Path, "sys/"):
		return r.Unsupported()
	case strings.HasPrefix(r.Path, "auth/"):
		part = h.login.Serve
	}
	resp, err := part(ctx, r)
	if err == nil {
		wire.Write(w, resp)
	}
	return err
}
