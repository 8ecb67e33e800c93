package api

import (
	"context"

	"github.com/hizo/hizo/api/server"
)

// Hooks exposes the admission control of the server.
func (s *Server) Hooks() server.TestHooks { return server.HooksForTest(s.Server) }

// OpenWatches returns the number of open watches of a principal.
func (s *Server) OpenWatches(principal string) int { return s.watch.OpenWatchesOf(principal) }

// FlushBeats records the heartbeats that secret consumers have sent and that are still pending.
func (s *Server) FlushBeats(ctx context.Context) { s.watch.FlushHeartbeats(ctx) }
