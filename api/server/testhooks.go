package server

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// TestHooks exposes admission control to the tests of package api, which run the server with all
// services. Only tests may use it. It does not bypass authorization or auditing.
type TestHooks struct{ s *Server }

// HooksForTest returns the hooks of s.
func HooksForTest(s *Server) TestHooks { return TestHooks{s} }

// Incoming returns the bytes reserved for the requests of authenticated clients.
func (h TestHooks) Incoming() int { return h.s.incoming.Used() }

// ShedderCalls returns the number of calls that count against the load shedder's limit.
func (h TestHooks) ShedderCalls() int { return h.s.shedder.Running() }

// Begin admits an unauthenticated call from the given address. If the `whole` argument is true,
// Begin also marks the request as completely received.
func (h TestHooks) Begin(ctx context.Context, from net.IP, method string, whole bool) (context.Context, error) {
	ctx, err := h.s.admitGRPC(peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{IP: from}}),
		&tap.Info{FullMethodName: method})
	if err == nil && whole {
		err = h.s.requestArrived(ctx, ctx.Value(admissionKey{}).(*admission))
	}
	return ctx, err
}

// IsKnownNetwork reports whether an address is in a network with a recent login.
func (h TestHooks) IsKnownNetwork(addr string) bool {
	return h.s.knownNetworks.Has(netip.MustParseAddr(addr))
}

// Unread returns the bytes reserved for the unread responses of authenticated clients.
func (h TestHooks) Unread() int { return h.s.unread.Used() }

// Methods returns the full names of Hizo's own gRPC methods.
func (h TestHooks) Methods() (names []string) {
	for name := range h.s.metrics.methods {
		if strings.HasPrefix(name, "/hizo.") {
			names = append(names, name)
		}
	}
	return names
}

// Streams returns the full names of all streaming methods, including those of the health and
// reflection services.
func (h TestHooks) Streams() (names []string) {
	for service, info := range h.s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			if m.IsServerStream || m.IsClientStream {
				names = append(names, "/"+service+"/"+m.Name)
			}
		}
	}
	return names
}

// UnauthenticatedSlots returns the number of concurrency slots that are in use by unauthenticated
// calls and by health checks.
func (h TestHooks) UnauthenticatedSlots() int {
	return h.s.unauthenticated.calls.Used() + h.s.unauthenticated.health.Used()
}

// InvokeAsPage calls a unary method as the web UI would. It can also call methods that the web UI
// does not expose.
func (h TestHooks) InvokeAsPage(
	ctx context.Context, origin, method string, args, reply any, opts ...grpc.CallOption,
) error {
	call := &admission{authenticated: true, client: limit.Principal("test")}
	ctx = context.WithValue(gate.WithWebOrigin(ctx, origin), admissionKey{}, call)
	return localConn(h).Invoke(ctx, method, args, reply, opts...)
}
