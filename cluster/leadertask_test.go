package cluster_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
)

// A leader task may hang in a call that cannot be canceled, such as a write to a file server. When
// the node becomes the leader again, it must still serve requests, and must not start a second
// instance of the task.
func TestHangingLeaderTaskDoesNotBlockNextTerm(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	var begun, running, most atomic.Int32
	c := clustertest.Start(t, clustertest.Options{LeaderTasks: func(id string) []cluster.LeaderTask {
		if id != "n1" {
			return nil
		}
		return []cluster.LeaderTask{func(context.Context, *cluster.Node, *cluster.Term) {
			most.Store(max(most.Load(), running.Add(1)))
			defer running.Add(-1)
			begun.Add(1)
			<-release
		}}
	}})
	defer close(release)
	n, other := c.Nodes[0], c.Nodes[1]
	if leader := c.Leader(); leader != n {
		c.Transfer(leader, n)
	}
	c.Await("the task to begin", func() bool { return begun.Load() == 1 })
	c.Transfer(n, other)
	c.Await("the node to serve again", func() bool {
		if leader := c.Leader(); leader != n {
			c.Transfer(leader, n)
		}
		return n.Leading()
	})
	c.Must(record("list"))
	if most.Load() != 1 {
		t.Errorf("the task ran %d times at once", most.Load())
	}
}
