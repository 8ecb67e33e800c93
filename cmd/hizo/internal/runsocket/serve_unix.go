//go:build unix

package runsocket

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/agent"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Serve serves until ctx is done. The keep function renews the client's token.
func (s *Server) Serve(ctx context.Context, l net.Listener, cluster *client.Client, keep func(context.Context)) {
	go Sweep(time.Hour) // the age keeps a burst of runs from connecting to each other
	s.cluster = cluster
	go func() {
		if values.Sleep(ctx, keepAfter) {
			keep(ctx)
		}
	}()
	socket := agent.RunSocket{Cluster: cluster, Execution: s.Job.Execution, Secrets: []string{"*"}, Route: s.route}
	if !s.Pipeline {
		own := references(s.Job.Wants)
		socket.Secrets = []string{""} // matches nothing, but allows the list of secrets
		socket.Allows = func(ref name.Reference) bool { return slices.Contains(own, ref) }
		for _, ref := range own {
			socket.Secrets = append(socket.Secrets, ref.Resource.String())
		}
	}
	socket.Serve(ctx, l)
}
