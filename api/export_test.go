package api

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/hizo/hizo/fsm"
)

// CursorText makes a cursor that no node gave out.
func CursorText(cluster [16]byte, c fsm.Cursor) string { return cursorText(cluster, c) }

// OpenWatches is how many watches of a principal are open.
func (s *Server) OpenWatches(principal string) int {
	s.watch.streams.mu.Lock()
	defer s.watch.streams.mu.Unlock()
	return s.watch.streams.by[principal]
}

// FlushBeats records what heartbeats there are now.
func (s *Server) FlushBeats(ctx context.Context) { s.watch.flushBeats(ctx) }

// Incoming is how much of the memory for messages clients with a login hold, in bytes.
func (s *Server) Incoming() int { return s.incoming.Used() }

// Begin admits a call without a login from an address. If whole is set, its message has arrived too.
func (s *Server) Begin(ctx context.Context, from net.IP, method string, whole bool) (context.Context, error) {
	ctx, err := s.admitGRPC(peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{IP: from}}), &tap.Info{FullMethodName: method})
	if err == nil && whole {
		err = s.requestArrived(ctx, ctx.Value(admissionKey{}).(*admission))
	}
	return ctx, err
}

// IsRegular reports whether an address has the share of clients that have logged in lately.
func (s *Server) IsRegular(addr string) bool { return s.knownNetworks.Has(netip.MustParseAddr(addr)) }

// Unread is how many bytes the unread answers of clients with a login count.
func (s *Server) Unread() int { return s.unread.Used() }

// Methods are the full names of Hizo's own methods that gRPC serves.
func (s *Server) Methods() (names []string) {
	for name := range s.meters.calls {
		if strings.HasPrefix(name, "/hizo.") {
			names = append(names, name)
		}
	}
	return names
}
