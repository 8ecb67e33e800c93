package cluster_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// After a long outage, the cluster resumes once a majority of the voters is up. An approved
// non-voter that is down does not block it.
func TestClockJumpNeedsVotersOnly(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := clustertest.New(t, clustertest.Options{Nodes: 2, Clock: clock})
	c.Init()
	c.Join(c.Nodes[1])
	c.Kill(c.Nodes[1])
	c.Approve(c.Nodes[1].ID)
	n := c.Nodes[0]
	size := n.Store().AuditSize()
	c.Kill(n)
	clock.Advance(time.Hour)
	c.Restart(n)
	c.Await("the voter to lead", n.Leading)
	if now := n.Store().Time(); now < clock.Now().Add(-time.Minute).UnixMilli() {
		t.Errorf("cluster time stands at %v", time.UnixMilli(now))
	}
	jumps := 0
	for r, err := range n.Store().AuditRecords(size, n.Store().AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if r.Action == "clock.jump" {
			jumps++
		}
	}
	if jumps != 1 {
		t.Errorf("%d jumps are recorded", jumps)
	}
}

// All machines were suspended for hours, and no client sends requests. So the leader's periodic
// tick is the first Raft record that reveals how far the clocks have jumped ahead of cluster time.
func TestIdleClusterAfterASuspension_Slow(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := clustertest.Start(t, clustertest.Options{Clock: clock})
	index, since := uint64(0), time.Now()
	c.Await("the leader tasks to have nothing left to do", func() bool {
		if now := c.Leader().Store().Position().Index; now != index {
			index, since = now, time.Now()
		}
		return time.Since(since) > 4*time.Second
	})
	clock.Advance(3 * time.Hour)
	due := clock.Now().UnixMilli()
	c.Await("cluster time to move on", func() bool { return c.Leader().Store().Time() >= due })
}

// The clocks of a minority of the voters, including the leader, are hours ahead, for example
// because of a bad time server. Cluster time must not follow them, because all tokens would expire.
func TestMinorityDoesNotMoveTime_Slow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		nodes, wrong, dead int
	}{{3, 1, 0}, {5, 2, 0}, {5, 1, 1}} {
		t.Run(fmt.Sprintf("%d of %d ahead, %d dead", c.wrong, c.nodes, c.dead), func(t *testing.T) {
			t.Parallel()
			right, ahead := &clustertest.Clock{}, &clustertest.Clock{}
			clocks := map[string]*clustertest.Clock{}
			for i := range c.wrong {
				clocks[fmt.Sprintf("n%d", i+1)] = ahead
			}
			w := clustertest.Start(t, clustertest.Options{Nodes: c.nodes, Clock: right, Clocks: clocks})
			if err := w.Leader().TransferLeadership(t.Context(), "n1"); err != nil && w.Leader().ID != "n1" {
				t.Fatal(err)
			}
			for _, n := range w.Nodes[c.nodes-c.dead:] {
				w.Kill(n)
			}
			ahead.Advance(2 * time.Hour)
			w.Await("a voter with the right clock to lead", func() bool {
				for _, n := range w.Nodes[c.wrong : c.nodes-c.dead] {
					if n.Leading() {
						return true
					}
				}
				return false
			})
			if now := w.Leader().Store().Time(); now > right.Now().Add(time.Minute).UnixMilli() {
				t.Errorf("cluster time went to %v with the wrong clocks", time.UnixMilli(now))
			}
		})
	}
}

// All nodes' clocks were ahead, and cluster time followed them. After the clocks are set back,
// cluster time stops advancing until an operator sets it back too.
func TestCorrectTime(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := clustertest.Start(t, clustertest.Options{Clock: clock})
	clock.Advance(2 * time.Hour)
	ahead := clock.Now().UnixMilli()
	c.Await("cluster time to follow", func() bool { return c.Leader().Store().Time() >= ahead })
	clock.Advance(-2 * time.Hour)
	correct := fsm.Command{Principal: "user/test", Body: &fsm.ClockCorrect{}, Audits: []fsm.Audit{
		{Action: "clock.correct", Resource: "cluster", Decision: fsm.Allowed},
	}}
	var result fsm.Result
	c.Await("the correction", func() bool {
		var err error
		result, err = c.Leader().Propose(t.Context(), correct)
		return err == nil
	})
	now := clock.Now()
	if at := c.Leader().Store().Time(); result.Code != fsm.CodeOK || at > now.Add(3*time.Second).UnixMilli() ||
		at < now.Add(-time.Minute).UnixMilli() {
		t.Errorf("cluster time is %v, the clocks show %v: %+v", time.UnixMilli(at), now, result)
	}
	before := c.Leader().Store().Time()
	c.Await("the next millisecond", func() bool { return clock.Now().UnixMilli() > before })
	c.Must(fsm.Command{
		Principal: "user/test", Audits: []fsm.Audit{{Action: "test", Resource: "x", Decision: fsm.Allowed}},
	})
	if after := c.Leader().Store().Time(); after <= before || after > clock.Now().Add(time.Minute).UnixMilli() {
		t.Errorf("cluster time went from %v to %v", before, after)
	}
}

// Sealed nodes must commit records in order to unseal, but a leader with a wrong clock rejects all
// records. So that leader must transfer leadership, even if all other voters are sealed.
func TestWrongClockYieldsToSealedVoters(t *testing.T) {
	t.Parallel()
	clocks := map[string]*clustertest.Clock{"n1": {}, "n2": {}, "n3": {}}
	c := clustertest.Start(t, clustertest.Options{Clocks: clocks})
	wrong := c.Leader()
	clocks[wrong.ID].Advance(2 * time.Hour)
	for _, n := range c.Nodes {
		if n != wrong {
			n.DropKeys()
		}
	}
	c.AwaitReady()
	c.Must(record("afterwards"))

	// The former leader reports its offset until its clock is corrected.
	c.Await("the offset", func() bool { return !wrong.IsLeader() && wrong.Status().ClockSkew < -time.Hour })
	clocks[wrong.ID].Advance(-2 * time.Hour)
	c.Await("no offset", func() bool { return wrong.Status().ClockSkew.Abs() < time.Second })
}
