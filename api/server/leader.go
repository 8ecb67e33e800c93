package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

// While the cluster has no leader, calls wait for an election instead of failing. An election takes
// less than a second, and failing would make clients poll every node. Calls wait before they change
// any state.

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

// waitForLeaderIfNeeded waits for a leader before a call's handler starts. The wait must come
// first: a handler may wipe its request, so it cannot be run again after an election. If the wait
// times out, the handler runs and returns the "no leader" error. A sealed node does not wait.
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

// deadlineMargin is how long before the client's deadline a call stops waiting for a leader. The
// client then gets a "no leader" error instead of a timeout, and so knows that nothing was changed.
const deadlineMargin = 100 * time.Millisecond

// awaitLeader waits, for at most Limits.Wait, until this node is the leader or knows the leader. It
// ignores a leader that the client has reported as unreachable.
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
			select {
			case s.waits <- struct{}{}:
				defer func() { <-s.waits }()
			default:
				return
			}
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
			// resume calls gradually, or the new leader would be overloaded and lose leadership
			s.resumed.Wait()
		case <-limit:
			return
		case <-s.ctx.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}
