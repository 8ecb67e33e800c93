package fault

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

// absentNode keeps a node down until it needs a snapshot to catch up. It then pauses the node
// during snapshot installation, while the leader takes more snapshots and truncates its log. The
// node must still catch up without a second snapshot.
func absentNode(ctx context.Context, s *Env) (Lift, error) {
	const installing, published = "restore/before-current", "snapshot/published"
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	ready, stop := context.WithTimeout(ctx, 15*time.Second)
	defer stop()
	if s.C.AwaitHealthy(ready) != nil {
		return nil, nil // an earlier fault has not healed yet
	}
	leader, away := s.leader(ctx), s.follower(ctx)
	term := func() uint64 {
		st, _ := s.C.Status(context.WithoutCancel(ctx), leader)
		return st.GetTerm()
	}
	snapshots := func() {
		for want := leader.Control.Hits(published) + 2; leader.Control.Hits(published) < want &&
			testbed.Sleep(ctx, 100*time.Millisecond); {
			_ = s.C.GrowLog(ctx, 128<<10)
		}
	}
	began, before := term(), away.Control.Hits(installing)
	installations := func() uint64 { return away.Control.Hits(installing) - before }
	if err := away.Stop(syscall.SIGKILL); err != nil {
		return nil, err
	}
	snapshots()
	s.affect(away)
	s.checkSymptoms(ctx)
	away.Control.Hold(installing)
	defer away.Control.Hold("")
	if err := away.Start(); err != nil {
		return nil, err
	}
	if testbed.Await(ctx, "the installation", func(ctx context.Context) error {
		if st, err := s.C.Status(ctx, away); installations() == 0 && (err != nil || st.GetSealed()) {
			return errors.New("it has not begun")
		}
		return nil
	}) != nil || installations() == 0 {
		return nil, nil // no snapshot was needed: the leader still had the missing log entries
	}
	snapshots()
	away.Control.Hold("")
	err := s.C.AwaitHealthy(ctx)
	switch {
	case term() != began: // the leader changed, so a second snapshot is expected
	case err != nil || installations() != 1:
		s.reportViolation("%s was sent the state %d times (%v)", away.Name, installations(), err)
	default:
		s.CountEffect(1, "nodes that were back after one installation")
	}
	return nil, nil
}
