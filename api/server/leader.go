package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// While there is no leader, calls wait for one. An election takes less than a second, and clients
// would otherwise ask every node again and again. A call that waits has changed nothing yet.

// servedWithoutLeader reports whether every node can serve the method locally, without a leader.
func servedWithoutLeader(method string) bool {
	switch method {
	case hizov1.ClusterService_Init_FullMethodName, hizov1.ClusterService_Status_FullMethodName,
		hizov1.ClusterService_Unseal_FullMethodName,
		hizov1.WatchService_Watch_FullMethodName:
		return true
	}
	return !strings.HasPrefix(method, "/hizo.")
}

// waitForLeaderIfNeeded waits for a leader before a call's handler starts. Waiting later is not
// possible, because a handler may wipe its request and so cannot run twice. If there is still no
// leader afterward, the handler returns the error. A sealed node does not wait.
func (s *Server) waitForLeaderIfNeeded(ctx context.Context, method string) {
	if servedWithoutLeader(method) || s.node.TermBegun() {
		return
	}
	if c, ok := s.node.Store().Cluster(); !ok || c.Sealed {
		return
	}
	if _, err := s.node.Keyring(); err != nil {
		return
	}
	s.awaitLeader(ctx)
}

// deadlineMargin is how long before its deadline a waiting call fails with "no leader". After the
// deadline, the client would have to report an unknown outcome for a change that was never tried.
const deadlineMargin = 100 * time.Millisecond

// awaitLeader waits until this node is the leader, or knows a leader that the client has not
// reported as unreachable, for at most Limits.Wait.
func (s *Server) awaitLeader(ctx context.Context) {
	var gone []string
	if md, ok := metadata.FromIncomingContext(ctx); ok {
		gone = md.Get(hizov1.MetaLeaderGone)
	}
	var limit <-chan time.Time
	for {
		changed := s.node.LeaderChanged()
		leader, _ := s.node.Leader()
		known := leader.ID != s.node.ID() && leader.ClientAddr != "" && !slices.Contains(gone, leader.ClientAddr)
		if known || s.node.TermBegun() {
			return
		}
		if limit == nil {
			if s.waits.TryAcquire() != nil {
				return
			}
			defer s.waits.Release()
			wait := s.limits.Wait
			if end, ok := ctx.Deadline(); ok {
				wait = min(wait, time.Until(end)-deadlineMargin)
			}
			timer := time.NewTimer(wait)
			defer timer.Stop()
			limit = timer.C
		}
		select {
		case <-changed:
		case <-limit:
			return
		case <-s.ctx.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}
