package scheduler

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/fsm"
)

// Intervals used by RunLeaderTask.
const (
	pollInterval = time.Second // interval between two checks of the schedule
	minBackoff   = time.Minute // delay after a failed backup; doubled after each further failure
	maxBackoff   = time.Hour
)

var _ cluster.LeaderTask = (*Scheduler)(nil).RunLeaderTask

// RunLeaderTask creates scheduled backups until ctx is done. The time of the newest verified backup
// is replicated, so a new leader neither repeats nor skips a backup.
func (s *Scheduler) RunLeaderTask(ctx context.Context, n *cluster.Node, _ *cluster.Term) {
	if s.schedule == nil {
		return
	}
	began := s.cfg.Clock()
	pause, next := minBackoff, time.Time{} // current backoff, and the earliest time of the next retry
	for range cluster.Every(ctx, pollInterval) {
		if !n.Leading() || n.Status().Sealed || s.cfg.Clock().Before(next) || !s.isDue(n, began) {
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

// isDue reports whether a scheduled backup has come due since the newest verified one. A cluster
// without any backup gets one right away.
func (s *Scheduler) isDue(n *cluster.Node, began time.Time) bool {
	now := s.cfg.Clock()
	last, _ := n.Store().LastBackup()
	if last.Verified == 0 {
		return now.Sub(began) >= pollInterval
	}
	next, ok := s.schedule.Next(time.UnixMilli(last.Verified))
	return ok && !next.After(now)
}

// Plan is the schedule and the retention policy of a Scheduler. See Config.
type Plan struct {
	Schedule schedule.Spec
	Next     time.Time // when the next scheduled backup is due; zero if there is none
	Keep     int
	KeepFor  time.Duration
}

// Plan returns the schedule and the retention policy.
func (s *Scheduler) Plan(store *fsm.Store) Plan {
	p := Plan{Schedule: s.cfg.Schedule, Keep: s.cfg.Keep, KeepFor: s.cfg.KeepFor}
	if s.schedule == nil {
		return p
	}
	if last, _ := store.LastBackup(); last.Verified == 0 {
		p.Next = s.cfg.Clock()
	} else if next, ok := s.schedule.Next(time.UnixMilli(last.Verified)); ok {
		p.Next = next
	}
	return p
}
