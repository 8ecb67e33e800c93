package api

import (
	"context"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/gate"
)

// InvokeAsPage calls any unary method as the web page would, also those for which the page has no form.
func (s *Server) InvokeAsPage(ctx context.Context, origin, method string, args, reply any, opts ...grpc.CallOption) error {
	ctx = context.WithValue(gate.OverWeb(ctx, origin), admissionKey{}, &admission{authenticated: true})
	return localConn{s}.Invoke(ctx, method, args, reply, opts...)
}
