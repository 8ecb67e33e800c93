// Package web is Hizo's web UI. It renders the responses of the gRPC services, and turns forms into
// RPCs. It is stateless, and leaves authorization, auditing and limits to those services.
//
// If a node fails, the browser can retry at another node. Session tokens are valid on every node,
// request IDs deduplicate form submissions, and live update streams start with the full state. See
// DESIGN.md.
package web

import (
	"log/slog"
	"net/http"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/web/internal/access"
	"github.com/hizo/hizo/api/web/internal/account"
	"github.com/hizo/hizo/api/web/internal/audit"
	"github.com/hizo/hizo/api/web/internal/cluster"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/api/web/internal/overview"
	"github.com/hizo/hizo/api/web/internal/pipelines"
	"github.com/hizo/hizo/api/web/internal/rotations"
	"github.com/hizo/hizo/api/web/internal/secret"
	"github.com/hizo/hizo/api/web/internal/secrets"
	"github.com/hizo/hizo/api/web/internal/vaults"
)

// Options configures the web UI.
type Options struct {
	Name   string       // host name of the web UI, without a port; requests for other names get 421
	Logger *slog.Logger // nil disables logging
}

// New returns the handler of the web UI. The handler passes each HTTP request's context to its
// RPCs. conn must make each RPC on behalf of that request's HTTP client, and must preserve the
// context's values.
func New(conn grpc.ClientConnInterface, o Options) http.Handler {
	return frame.New(conn, o.Name, o.Logger, account.Register, vaults.Register, overview.Register, secrets.Register,
		secret.Register, rotations.Register, pipelines.Register, access.Register, audit.Register, cluster.Register)
}
