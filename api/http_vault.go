package api

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/limit"
)

// This file mounts Config.Vault, and gives it its only way to the services.

func (s *Server) vaultRoute(path string) route {
	if s.vault == nil {
		return route{vault: true, serve: func(x *exchange, _ *http.Request) {
			writeVaultError(x, apierror.NotFound("Vault's API is off on this node: set vault_api in its configuration"))
		}}
	}
	to := route{vault: true, serve: func(x *exchange, r *http.Request) { s.vault.ServeHTTP(x, r) }}
	switch {
	case path == "/v1/sys/health":
		to.method = grpc_health_v1.Health_Check_FullMethodName
	case !strings.HasPrefix(path, "/v1/sys/") && !strings.HasPrefix(path, "/v1/auth/"):
		to.method = hizov1.SecretService_Put_FullMethodName // may carry a value
	}
	return to
}

// writeVaultError answers a request that the handler of Vault's API has not answered.
func writeVaultError(w http.ResponseWriter, err error) {
	st, code := status.Convert(err), http.StatusBadRequest
	switch {
	case apierror.From(err).Reason == hizov1.ReasonTooLarge:
		code = http.StatusRequestEntityTooLarge
	case st.Code() == codes.NotFound:
		code = http.StatusNotFound
	case st.Code() == codes.ResourceExhausted:
		code = http.StatusTooManyRequests
		w.Header().Set("Retry-After", "1")
	case st.Code() == codes.Internal:
		code = http.StatusConflict // the handler has panicked, perhaps after a write, which clients would repeat after a 5xx
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string][]string{"errors": {st.Message()}})
}

// localConn calls the unary methods of this node for an HTTP request that was admitted.
type localConn struct{ s *Server }

// Invoke implements grpc.ClientConnInterface. The service gets a copy of the request, because it wipes the values in it.
func (l localConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	s, m := l.s, l.s.rpcs[method]
	if m == nil || m.unary == nil {
		return errNoMethod
	}
	a, admitted := ctx.Value(admissionKey{}).(*admission)
	if !admitted {
		return status.Error(codes.Internal, "a call in this process needs the context of a request")
	}
	if !a.known {
		s.crowds.work.Charge(gate.ClientAddr(ctx), limit.CostCall)
	}
	if err := ctx.Err(); err != nil {
		return s.form(ctx, method, err)
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	if token, ok := md[hizov1.MetaAuthorization]; ok {
		ctx, _ = s.gate.ReadToken(ctx, token)
	}
	var header metadata.MD
	call := &httpCall{rpc: m, s: s, header: func(key, value string) { header = metadata.Join(header, metadata.Pairs(key, value)) }}
	call.decode = func(into proto.Message) error {
		b, err := proto.Marshal(args.(proto.Message))
		if err != nil {
			return apierror.Newf(hizov1.ReasonInvalid, "a name or a text of the request is not UTF-8: correct it")
		}
		return (&encoded{data: b}).decode(into)
	}
	out, err := call.runUnary(metadata.NewIncomingContext(ctx, md))
	for _, opt := range opts {
		if h, ok := opt.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = header
		}
	}
	if err == nil {
		proto.Reset(reply.(proto.Message))
		proto.Merge(reply.(proto.Message), out)
	}
	return err
}

// NewStream implements grpc.ClientConnInterface.
func (localConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Error(codes.Unimplemented, "calls in this process have no streams")
}
