package server

import (
	"encoding/json"
	"net/http"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// This file routes requests to the Vault-compatible API (Config.Vault).

// noVaultRoute returns a route that rejects a Vault client's request with the message `why`. It
// uses status 400, because Vault clients interpret 404 as "secret not found".
func noVaultRoute(why string) route {
	return route{vault: true, serve: func(x *exchange, _ *http.Request) {
		writeVaultError(x, status.Error(codes.InvalidArgument, why))
	}}
}

func (s *Server) vaultRoute(path string) route {
	if s.vault == nil {
		return noVaultRoute("Vault's API is off on this node: set vault_api in its configuration")
	}
	to := route{vault: true, serve: func(x *exchange, r *http.Request) { s.vault.ServeHTTP(x, r) }}
	switch {
	case path == "/v1/sys/health":
		to.method = grpc_health_v1.Health_Check_FullMethodName
	case !strings.HasPrefix(path, "/v1/sys/") && !strings.HasPrefix(path, "/v1/auth/"):
		// The body may contain a secret value, so apply the larger size limit of the Put method.
		to.method = hizov1.SecretService_Put_FullMethodName
	}
	return to
}

// writeVaultError writes an error response in Vault's format. It is used when the handler of the
// Vault-compatible API has not responded itself.
func writeVaultError(w http.ResponseWriter, err error) {
	st, code := status.Convert(err), http.StatusBadRequest
	switch {
	case apierror.From(err).Reason == hizov1.ReasonTooLarge:
		code = http.StatusRequestEntityTooLarge
	case st.Code() == codes.ResourceExhausted:
		code = http.StatusTooManyRequests
		w.Header().Set("Retry-After", "1")
	case st.Code() == codes.Internal:
		// The handler panicked, possibly after it changed a secret. Avoid a 5xx status, which
		// clients would retry.
		code = http.StatusConflict
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string][]string{"errors": {st.Message()}})
}
