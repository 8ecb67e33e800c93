package runsocket

import (
	"context"
	"net"

	"github.com/hizo/hizo/api/client"
)

// Serve does nothing, because a run has no socket on Windows.
func (*Server) Serve(context.Context, net.Listener, *client.Client, func(context.Context)) {}
