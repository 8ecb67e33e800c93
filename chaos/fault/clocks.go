package fault

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

// clocks returns the faults that change nodes' clocks for a while.
func clocks() []Fault {
	return []Fault{
		{Name: "clock-one", Needs: Probes, Set: func(ctx context.Context, s *Scene) (Lift, error) {
			return stepClock(s, s.steps()[s.Rand.IntN(6)], s.victim(ctx))
		}},
		{Name: "clock-minority", Needs: Probes, Set: wrongMinority},
		{Name: "clock-all", Needs: Probes, Set: func(_ context.Context, s *Scene) (Lift, error) {
			// Jumps above the limit are recorded in the audit log. Use jumps below and above it.
			return stepClock(s, []time.Duration{3 * time.Second, 4 * time.Minute, 6 * time.Minute}[s.Rand.IntN(3)], s.C.Nodes...)
		}},
	}
}

// wrongMinority gives any minority of the nodes the same wrong clock, as a bad time server in one region does. Some of that minority
// may be dead instead. Cluster time must not follow, even if the leader's clock is wrong.
func wrongMinority(ctx context.Context, s *Scene) (Lift, error) {
	nodes := slices.Clone(s.C.Nodes)
	s.Rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	first := slices.Index(nodes, s.victim(ctx))
	nodes[0], nodes[first] = nodes[first], nodes[0]
	minority := max(1, (len(nodes)-1)/2)
	wrong := 1 + s.Rand.IntN(minority)

	// Together with another fault, these nodes may be part of a majority of the voters.
	before, all := timeAhead(ctx, s.C, nodes)
	judge := all && s.alone && len(s.C.Destroyed()) == 0
	start, endErr := s.end(syscall.SIGKILL, nodes[wrong:minority]...)
	reset, stepErr := stepClock(s, s.steps()[s.Rand.IntN(6)], nodes[:wrong]...)
	return func(ctx context.Context) error {
		if judge {
			s.Also(1, "checks of cluster time")
			if after, _ := timeAhead(ctx, s.C, nodes[minority:]); after > before+2*time.Second {
				s.wrong("%d wrong clocks of %d took cluster time %v ahead", wrong, len(nodes), after)
			}
		}
		return errors.Join(reset(ctx), start(ctx))
	}, errors.Join(endErr, stepErr)
}

// timeAhead returns how far cluster time is ahead of the machine's clock at these nodes, at least 0, and whether all have answered.
func timeAhead(ctx context.Context, c *testbed.Cluster, nodes []*testbed.Node) (ahead time.Duration, all bool) {
	all = true
	for _, n := range nodes {
		st, err := c.Status(ctx, n)
		if err != nil {
			all = false
			continue
		}
		ahead = max(ahead, time.Until(time.UnixMilli(st.GetClusterTimeUnixMs())))
	}
	return ahead, all
}

// steps returns errors for one clock: small ones, some just below and above MaxClockStep, and some longer than a login lasts, each ahead
// and behind.
func (s *Scene) steps() []time.Duration {
	small, middle := s.between(3*time.Second, 20*time.Second), s.between(time.Minute, 4*time.Minute)
	return []time.Duration{small, -small, middle, -middle, s.between(10*time.Minute, 100*time.Hour), -s.between(10*time.Minute, 10000*time.Hour)}
}

func stepClock(s *Scene, by time.Duration, nodes ...*testbed.Node) (Lift, error) {
	s.Log("%d clocks by %v", len(nodes), by)
	before := map[*testbed.Node]uint64{}
	for _, n := range nodes {
		before[n] = n.Control.Skewed()
		n.Control.SetClock(by)
	}
	return func(context.Context) error {
		readings := 0
		for _, n := range nodes {
			n.Control.SetClock(0)
			readings += int(n.Control.Skewed() - before[n])
		}
		s.Took(readings, "wrong readings")
		s.Log("%d wrong readings", readings)
		return nil
	}, nil
}

// rightClocks sets all clocks to cluster time. A wrong clock may have moved cluster time ahead, and cluster time never goes back. Without
// this, the run would have to wait until the machine's clock catches up.
func rightClocks(ctx context.Context, c *testbed.Cluster) {
	if c.Nodes[0].Control == nil {
		return
	}
	ahead, _ := timeAhead(ctx, c, c.Nodes)
	for _, n := range c.Nodes {
		n.Control.SetClock(ahead)
	}
}
