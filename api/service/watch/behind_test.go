package watch

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

type fault struct{ leads, leaderless, full, late, silent bool }

// faultyNode is a node with an empty store. Its fault lasts until `repaired` is set.
type faultyNode struct {
	Node
	fault
	repaired atomic.Bool
}

func (*faultyNode) Stalled() error    { return nil }
func (*faultyNode) Store() *fsm.Store { return new(fsm.Store) }

func (n *faultyNode) Status() cluster.Status {
	st := cluster.Status{IsLeader: n.leads}
	if !n.leaderless {
		st.Leader.ID = "n1"
	}
	if n.repaired.Load() {
		st.Applied = 1
	} else {
		st.Disk.Full = n.full
	}
	return st
}

func (n *faultyNode) LeaderPosition(context.Context) (uint64, error) {
	switch {
	case n.silent && !n.repaired.Load():
		return 0, context.DeadlineExceeded
	case n.late:
		return 1, nil
	}
	return 0, nil
}

func TestOnlyALastingLagClosesWatches(t *testing.T) {
	// Each value is the last second at which the node still serves watches. 0 means that it always
	// does.
	for f, until := range map[fault]time.Duration{
		{}: 0, {full: true}: 5, {late: true}: 10, {silent: true}: 15,
		{leads: true, full: true}: 0, {leaderless: true, silent: true}: 0, // see isLeaderless
	} {
		synctest.Test(t, func(t *testing.T) {
			node := &faultyNode{fault: f}
			s := &Service{node: node, limits: &request.Limits{LeaderlessWatch: 5 * time.Second}}
			go s.measureLag(t.Context())
			time.Sleep(time.Second / 2)
			for second := range time.Duration(30) {
				if want := until != 0 && second > until; s.isBehind() != want {
					t.Errorf("%+v: behind is not %t at second %d", f, want, second)
					break
				}
				time.Sleep(time.Second)
			}
			node.repaired.Store(true)
			if time.Sleep(2 * time.Second); s.isBehind() {
				t.Errorf("%+v: still behind after the repair", f)
			}
		})
	}
}
