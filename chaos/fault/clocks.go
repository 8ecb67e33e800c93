package fault

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// clockFaults returns the faults that change nodes' clocks for a while.
func clockFaults() []Fault {
	skew := lists(hizov1.NodeClockSkew)
	skewOrDown := lists(hizov1.NodeClockSkew, hizov1.NodeUnreachable)
	agree := noSymptoms("the clocks agree; Plan.CheckRepaired checks cluster time afterward")
	return []Fault{
		{Name: "clock-one", Needs: Probes, Symptoms: skew, Set: func(ctx context.Context, s *Env) (Lift, error) {
			return stepClock(s, s.clockOffsets()[s.Rand.IntN(6)], s.victim(ctx))
		}},
		{Name: "clock-minority", Needs: Probes, Symptoms: skewOrDown, Set: wrongMinority},
		{Name: "clock-all", Needs: Probes, Symptoms: agree, Set: func(_ context.Context, s *Env) (Lift, error) {
			// The cluster handles and audits clock jumps above fsm.MaxClockStep (5 minutes)
			// specially. Test jumps on both sides of that limit.
			return stepClock(s, []time.Duration{3 * time.Second, 4 * time.Minute, 6 * time.Minute}[s.Rand.IntN(3)],
				s.C.Nodes...)
		}},
	}
}

// wrongMinority gives a random minority of the nodes the same wrong clock, as a bad time server in
// one region would. Some nodes of that minority may be killed instead. Cluster time must not follow
// the wrong clock, even if the leader is one of the affected nodes.
func wrongMinority(ctx context.Context, s *Env) (Lift, error) {
	nodes := slices.Clone(s.C.Nodes)
	s.Rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	first := slices.Index(nodes, s.victim(ctx))
	nodes[0], nodes[first] = nodes[first], nodes[0]
	minority := max(1, (len(nodes)-1)/2)
	wrong := 1 + s.Rand.IntN(minority)

	// Check cluster time only if no other fault is active. Two faults together may affect a
	// majority of the voters, and cluster time may then follow the wrong clock.
	before, all := timeAhead(ctx, s.C, nodes)
	judge := all && s.alone
	start, endErr := s.stopNodes(syscall.SIGKILL, nodes[wrong:minority]...)
	reset, stepErr := stepClock(s, s.clockOffsets()[s.Rand.IntN(6)], nodes[:wrong]...)
	return func(ctx context.Context) error {
		if judge {
			s.CountSideEffect(1, "checks of cluster time")
			if after, _ := timeAhead(ctx, s.C, nodes[minority:]); after > before+2*time.Second {
				s.reportViolation("%d wrong clocks of %d took cluster time %v ahead", wrong, len(nodes), after)
			}
		}
		return errors.Join(reset(ctx), start(ctx))
	}, errors.Join(endErr, stepErr)
}

// timeAhead returns how far cluster time on the given nodes is ahead of the machine's clock, or 0
// if it is not ahead. The `all` result reports whether every node responded.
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

// clockOffsets returns positive and negative offsets for a node's clock, in three magnitudes:
// seconds, minutes (below fsm.MaxClockStep), and far above that limit.
func (s *Env) clockOffsets() []time.Duration {
	small, middle := s.between(3*time.Second, 20*time.Second), s.between(time.Minute, 4*time.Minute)
	return []time.Duration{
		small, -small, middle, -middle, s.between(10*time.Minute, 100*time.Hour), -s.between(10*time.Minute,
			10000*time.Hour),
	}
}

func stepClock(s *Env, by time.Duration, nodes ...*testbed.Node) (Lift, error) {
	s.Log("%d clocks by %v", len(nodes), by)
	s.affect(nodes...)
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
		s.CountEffect(readings, "wrong readings")
		s.Log("%d wrong readings", readings)
		return nil
	}, nil
}

// syncClocks sets all nodes' clocks to cluster time, which a clock fault may have moved ahead.
// Cluster time never goes back, so the run would otherwise have to wait for the clocks to catch up.
func syncClocks(ctx context.Context, c *testbed.Cluster) {
	if c.Nodes[0].Control == nil {
		return
	}
	ahead, _ := timeAhead(ctx, c, c.Nodes)
	for _, n := range c.Nodes {
		n.Control.SetClock(ahead)
	}
}
