package cluster

import (
	"context"
)

// LeaderTask is background work that runs on the leader, once per term. It starts after the node
// has applied all entries of earlier terms and its clock is confirmed. The node may be sealed. The
// task must return when ctx is done.
type LeaderTask func(ctx context.Context, n *Node, t *Term)

// serializeTask wraps a task so that it does not start in a new term until its previous run has
// returned. If that run hangs, only this task is delayed, and the new term's other tasks start
// normally.
func serializeTask(task LeaderTask) LeaderTask {
	turn := make(chan struct{}, 1)
	return func(ctx context.Context, n *Node, t *Term) {
		select {
		case turn <- struct{}{}:
		case <-ctx.Done():
			return
		}
		defer func() { <-turn }()
		task(ctx, n, t)
	}
}
