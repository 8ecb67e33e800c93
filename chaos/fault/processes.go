package fault

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

// processFaults returns the faults that kill or pause processes.
func processFaults() []Fault {
	return []Fault{
		{Name: "kill-leader", Symptoms: unreachable, Set: func(ctx context.Context, s *Env) (Lift, error) {
			return s.stopNodes(syscall.SIGKILL, s.leader(ctx))
		}},
		{Name: "kill-one", Symptoms: unreachable, Set: func(_ context.Context, s *Env) (Lift, error) {
			return s.stopNodes(syscall.SIGKILL, s.any())
		}},
		{Name: "kill-all", Symptoms: unreachable, Set: func(_ context.Context, s *Env) (Lift, error) {
			return s.stopNodes(syscall.SIGKILL, s.C.Nodes...)
		}},
		{Name: "stop-one", Symptoms: unreachable, Set: func(_ context.Context, s *Env) (Lift, error) {
			return s.stopNodes(syscall.SIGTERM, s.any())
		}},
		{Name: "pause-leader", Symptoms: unreachable, Set: pauseLeader},
		{Name: "absent-node", Symptoms: unreachable, Needs: Probes, Alone: true, Set: absentNode},
		{Name: "restart-storm", Symptoms: noSymptoms("each node restarts at once"), Set: restartStorm},
	}
}

// kill sends a signal to a node and waits for it to exit. If the process was running, this counts
// as an effect of the fault.
func (s *Env) kill(sig syscall.Signal, n *testbed.Node) error {
	ran := n.Running()
	err := n.Stop(sig)
	if ran && err == nil {
		s.CountEffect(1, "processes ended")
	}
	return err
}

// stopNodes stops the nodes, and restarts them when the fault is lifted.
func (s *Env) stopNodes(sig syscall.Signal, nodes ...*testbed.Node) (Lift, error) {
	var errs []error
	for _, n := range nodes {
		errs = append(errs, s.kill(sig, n))
	}
	s.affect(nodes...)
	return restart(nodes), errors.Join(errs...)
}

// restart returns a Lift that starts the nodes.
func restart(nodes []*testbed.Node) Lift {
	return func(context.Context) error {
		var errs []error
		for _, n := range nodes {
			errs = append(errs, n.Start())
		}
		return errors.Join(errs...)
	}
}

// pauseLeader pauses the leader's process for longer than an election takes. When the process
// resumes, it still believes that it is the leader.
func pauseLeader(ctx context.Context, s *Env) (Lift, error) {
	n := s.leader(ctx)
	s.affect(n)
	return func(ctx context.Context) error {
		for end := time.Now().Add(4 * time.Second); n.Paused() && time.Now().Before(end) &&
			testbed.Sleep(ctx, 50*time.Millisecond); {
			if next := s.C.Leader(ctx); next != nil && next != n {
				s.CountEffect(1, "leaders replaced while they stood still")
				break
			}
		}
		return n.Pause(false)
	}, n.Pause(true)
}

// restartStorm repeatedly kills and restarts a random node.
func restartStorm(ctx context.Context, s *Env) (Lift, error) {
	return background(ctx, func(ctx context.Context) error {
		for ctx.Err() == nil {
			n := s.any()
			if err := s.kill(syscall.SIGKILL, n); err != nil {
				return err
			}
			if err := n.Start(); err != nil {
				return err
			}
			testbed.Sleep(ctx, s.between(200*time.Millisecond, 800*time.Millisecond))
		}
		return nil
	}), nil
}
