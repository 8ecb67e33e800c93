package fault

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

// absentNode keeps a node away until it needs a snapshot. Then it holds the node inside the installation while the leader takes more
// snapshots. A build with probes keeps only a few entries after each. One installation has to be enough.
func absentNode(ctx context.Context, s *Scene) (Lift, error) {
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
		for want := leader.Control.Hits(published) + 2; leader.Control.Hits(published) < want && sleep(ctx, 100*time.Millisecond); {
			_ = s.C.GrowLog(ctx, 128<<10)
		}
	}
	began, before := term(), away.Control.Hits(installing)
	installations := func() uint64 { return away.Control.Hits(installing) - before }
	if err := away.Stop(syscall.SIGKILL); err != nil {
		return nil, err
	}
	snapshots()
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
		return nil, nil // the log was still kept for this node
	}
	snapshots()
	away.Control.Hold("")
	err := s.C.AwaitHealthy(ctx)
	switch {
	case term() != began: // a new leader begins an unfinished installation again
	case err != nil || installations() != 1:
		s.wrong("%s was sent the state %d times (%v)", away.Name, installations(), err)
	default:
		s.Took(1, "nodes that were back after one installation")
	}
	return nil, nil
}
