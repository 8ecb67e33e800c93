package scheduler

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster"
)

// Intervals of the leader task.
const (
	pollInterval = time.Second // between two checks of the schedule
	minBackoff   = time.Minute // after a backup that failed; doubled after each further failure
	maxBackoff   = time.Hour
)

var _ cluster.LeaderTask = (*Scheduler)(nil).RunLeaderTask

// RunLeaderTask creates backups on schedule until ctx ends. The state contains the time of the
// newest verified backup. So a new leader neither repeats a backup nor leaves one out.
func (s *Scheduler) RunLeaderTask(ctx context.Context, n *cluster.Node, _ *cluster.Term) {
	if s.schedule == nil {
		return
	}
	began := s.cfg.Clock()
	pause, next := minBackoff, time.Time{} // next: the earliest time for another try
	for range cluster.Every(ctx, pollInterval) {
		if !n.Leading() || n.Status().Sealed || s.cfg.Clock().Before(next) || !s.due(n, began) {
			continue
		}
		_, err := s.Create(ctx, n)
		switch {
		case err == nil:
			pause, next = minBackoff, time.Time{}
		case ctx.Err() != nil:
			return
		case errors.Is(err, ErrBusy):
		default:
			s.log.Error("the scheduled backup failed", "error", err, "again_in", pause)
			next, pause = s.cfg.Clock().Add(pause), min(2*pause, maxBackoff)
		}
	}
}

// due says whether the schedule asks for a backup since the newest one that is kept. A cluster without a backup gets one at
// once.
func (s *Scheduler) due(n *cluster.Node, began time.Time) bool {
	now := s.cfg.Clock()
	last, _ := n.Store().LastBackup()
	if last.Verified == 0 {
		return now.Sub(began) >= pollInterval
	}
	next, ok := s.schedule.Next(time.UnixMilli(last.Verified))
	return ok && !next.After(now)
}
