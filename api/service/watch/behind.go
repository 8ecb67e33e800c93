package watch

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/internal/lag"
)

// isBehind reports whether this node has stopped keeping up with the log. Its watches would miss
// changes and revocations, so their clients must move to another node. isBehind never blocks.
func (s *Service) isBehind() bool { return s.lagging.Load() || s.node.Stalled() != nil }

// closeWhileBehind wakes all watches while this node is behind, which closes them. It runs until
// ctx is done. It has a goroutine of its own, because the other loops can block on a stalled node.
func (s *Service) closeWhileBehind(ctx context.Context) {
	everyCheck(ctx, func() {
		if s.isBehind() {
			s.hub.wakeAll()
		}
	})
}

// measureLag updates s.lagging until ctx is done. The flag is set while this node is behind as
// /readyz defines it, or is a follower with a full disk. The condition must first last for
// Limits.LeaderlessWatch, so that a short burst of load closes no watches.
func (s *Service) measureLag(ctx context.Context) {
	tracker := lag.NewTracker(time.Now)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { tracker.Run(ctx, progress{s.node}) })
	var since time.Time // when the condition was first seen; zero while it does not hold
	everyCheck(ctx, func() {
		st := s.node.Status()
		late, silent := tracker.Behind(st.Applied)
		holds := !st.IsLeader && (st.Disk.Full || late > lag.MaxLate || st.Leader.ID != "" && silent > lag.MaxSilent)
		if !holds {
			since = time.Time{}
		} else if since.IsZero() {
			since = time.Now()
		}
		s.lagging.Store(holds && time.Since(since) >= s.limits.LeaderlessWatch)
	})
}

// progress adapts a Node to lag.Node.
type progress struct{ Node }

func (p progress) Applied() uint64 { return p.Store().Position().Index }

// everyCheck calls `check` every watchCheckInterval until ctx is done.
func everyCheck(ctx context.Context, check func()) {
	tick := time.NewTicker(watchCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			check()
		case <-ctx.Done():
			return
		}
	}
}
